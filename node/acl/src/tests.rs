//! Tests that ACL rules are parsed, described and applied as in redis-server.

use cairn_protocol::command::resolve;
use cairn_protocol::resp::Argv;

use super::selector::{BadRule, Denied};
use super::user::{User, merge_selectors};

fn user(rules: &str) -> User {
    let rules = merge_selectors(rules.split(' ').map(str::as_bytes)).expect("closed selectors");
    let mut user = User::new(b"u");
    for rule in rules {
        let applied = user.apply(&rule);
        assert_eq!(applied, Ok(()), "{}", rule.escape_ascii());
    }
    user
}

fn check_request(user: &User, request: &str) -> Result<(), Denied> {
    let words: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
    let argv = Argv::from(&words[..]);
    user.check(resolve(argv).expect("a command"), 0, argv)
}

#[test]
fn users_are_described_as_they_were_made() {
    let hash = "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4";
    let with_password = format!(
        "on #{hash} ~a* %R~b* %W~c* resetchannels &ch* -@all +@read +select|0 -get +config|get \
         (~x resetchannels -@all +set)"
    );
    let rows = [
        ("", "off resetchannels -@all"),
        ("on nopass allkeys allchannels allcommands", "on nopass ~* &* +@all"),
        (
            "on >pw ~a* %R~b* %W~c* &ch* +@read +select|0 -get +config|get (~x +set)",
            with_password.as_str(),
        ),
        ("+get -get +config -config|get", "off resetchannels -@all -get +config -config|get"),
        ("+config|get -config", "off resetchannels -@all -config"),
        ("+@all -@dangerous +KEYS", "off resetchannels +@all -@dangerous +keys"),
        ("+get +@all -set +@all", "off resetchannels +@all"),
        ("on ~x %R~x reset", "off sanitize-payload resetchannels -@all"),
        ("%R~k %W~k", "off ~k resetchannels -@all"),
        ("(~a +get) (+set) clearselectors", "off resetchannels -@all"),
        (
            "nopass >a",
            "off #ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb resetchannels -@all",
        ),
    ];
    for (rules, wanted) in rows {
        let created = if rules.is_empty() { User::new(b"u") } else { user(rules) };
        let text = created.describe();
        assert_eq!(text.escape_ascii().to_string(), wanted, "{rules}");
        assert_eq!(User::read(b"u", &text).as_ref(), Ok(&created), "{rules}");
    }
}

#[test]
fn invalid_rules_fail_as_in_redis() {
    let rows = [
        ("", "+nothing", BadRule::Unknown),
        ("", "+@nothing", BadRule::Unknown),
        ("", "-select|0", BadRule::Unknown),
        ("", "+config|nothing", BadRule::Unknown),
        ("", "+config|get|x", BadRule::ArgumentOfSubcommand),
        ("", "+get|", BadRule::Syntax),
        ("", "foo", BadRule::Syntax),
        ("", "%~", BadRule::Syntax),
        ("", "%X~a", BadRule::Syntax),
        ("", "~a b", BadRule::Syntax),
        ("", "(+get on)", BadRule::Syntax),
        ("", "<no", BadRule::NoSuchPassword),
        ("", "#zz", BadRule::Hash),
        ("", "!zz", BadRule::Hash),
        ("allkeys", "~z", BadRule::KeysAfterAll),
        ("allchannels", "&q", BadRule::ChannelsAfterAll),
        // Internal commands cannot be named.
        ("", "+_exec", BadRule::Unknown),
    ];
    for (before, rule, wanted) in rows {
        let mut created = if before.is_empty() { User::new(b"u") } else { user(before) };
        assert_eq!(created.apply(rule.as_bytes()), Err(wanted), "{rule}");
    }
    let open = |words: &[&str]| merge_selectors(words.iter().map(|word| word.as_bytes()));
    assert_eq!(open(&["(~x", "+get"]), Err(b"(~x".to_vec()));
    assert_eq!(open(&["(~x", "+get)", "on"]), Ok(vec![b"(~x +get)".to_vec(), b"on".to_vec()]));
}

#[test]
fn commands_keys_and_channels_are_allowed_together() {
    let created = user(
        "~a* %R~b* %W~c* &ch* +@read +@write +@pubsub +select|0 +config|get -getex (~x* +flushall +getex)",
    );
    let rows = [
        ("get a1", Ok(())),
        ("get b1", Ok(())),
        ("set b1 x", Err(Denied::Key(1))),
        ("set c1 x", Ok(())),
        ("set c1 x get", Err(Denied::Key(1))),
        ("get c1", Err(Denied::Key(1))),
        // STRLEN does not reveal the value.
        ("strlen c1", Ok(())),
        ("copy b1 c1", Ok(())),
        ("copy c1 b1", Err(Denied::Key(1))),
        ("mget a1 z a2", Err(Denied::Key(2))),
        ("select 0", Ok(())),
        ("select 1", Err(Denied::Command)),
        ("config get x", Ok(())),
        ("config set x y", Err(Denied::Command)),
        ("getex x1", Ok(())),
        ("getex a1", Err(Denied::Key(1))),
        ("flushall", Ok(())),
        ("publish ch1 m", Ok(())),
        ("publish other m", Err(Denied::Channel(1))),
        ("subscribe ch1 ch2 x", Err(Denied::Channel(3))),
        ("psubscribe ch*", Ok(())),
        ("psubscribe ch1*", Err(Denied::Channel(1))),
        ("unsubscribe other", Ok(())),
        ("auth a b", Ok(())),
        ("sort a1 by nosort get #", Ok(())),
        ("sort a1 by w_*", Err(Denied::Key(3))),
        ("sort a1 get a_*", Err(Denied::Key(3))),
    ];
    for (request, wanted) in rows {
        assert_eq!(check_request(&created, request), wanted, "{request}");
    }
}

/// Tests the setting `acl-pubsub-default allchannels`.
#[test]
fn new_users_may_be_given_all_channels() {
    let described = |rules: &[&str]| {
        let mut user = User::with_channel_default(true, b"u");
        rules.iter().for_each(|rule| {
            user.apply_with_channel_default(true, rule.as_bytes()).expect("a rule")
        });
        String::from_utf8(user.describe()).expect("text")
    };
    assert_eq!(described(&[]), "off &* -@all");
    assert_eq!(described(&["resetchannels", "&x"]), "off resetchannels &x -@all");
    let reset = "off sanitize-payload &* -@all";
    assert_eq!(described(&["resetchannels", "reset"]), reset);
    assert_eq!(described(&["resetchannels", "(+get)"]), "off resetchannels -@all (&* -@all +get)");
}

#[test]
fn login_needs_an_exact_password_and_an_enabled_user() {
    let mut created = user("on >one >two");
    assert!(created.authenticates(b"one") && created.authenticates(b"two"));
    assert!(
        !created.authenticates(b"on")
            && !created.authenticates(b"")
            && !created.authenticates(b"onetwo")
    );
    created.apply(b"<one").expect("it has that");
    assert!(!created.authenticates(b"one") && created.authenticates(b"two"));
    created.apply(b"off").expect("a rule");
    assert!(!created.authenticates(b"two"));
    let open = user("on nopass");
    assert!(open.authenticates(b"anything") && open.is_open());
    assert!(User::implicit_default("").is_open() && User::implicit_default("").is_unrestricted());
    assert!(
        User::implicit_default("pw").authenticates(b"pw")
            && !User::implicit_default("pw").authenticates(b"")
    );
}
