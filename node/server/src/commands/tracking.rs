//! CLIENT TRACKING and related subcommands.

use cairn_cluster::routing::session_of;
use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};

use super::{Context, lossy};
use crate::messages::notifications;
use crate::messages::tracking::{Mode, Prefixes, TrackingOptions};

/// The parsed options of CLIENT TRACKING.
#[derive(Default)]
struct Options {
    redirect: u64,
    prefixes: Vec<Box<[u8]>>,
    bcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
}

impl Options {
    fn parse(cx: &Context<'_>, argv: Argv<'_>) -> Result<Options, WireError> {
        let (mut args, mut options) = (Args::new(argv, 3), Options::default());
        while !args.is_empty() {
            if let Some(id) = args.keyword_with_value("REDIRECT") {
                if options.redirect != 0 {
                    return refuse("A client can only redirect to a single other client");
                }
                let id = parse_i64(id).ok_or(WireError::NotInteger)?;
                let existing = u64::try_from(id).ok().filter(|id| {
                    cx.shared.clients.get(*id).is_some_and(|other| cx.client.may_reach(&other))
                });
                let missing = "ERR The client ID you want redirect to does not exist";
                options.redirect = existing.ok_or(WireError::Static(missing))?;
            } else if let Some(prefix) = args.keyword_with_value("PREFIX") {
                options.prefixes.push(prefix.into());
            } else {
                let flags = [
                    ("BCAST", &mut options.bcast),
                    ("OPTIN", &mut options.opt_in),
                    ("OPTOUT", &mut options.opt_out),
                    ("NOLOOP", &mut options.no_loop),
                ];
                let given = flags.into_iter().find(|(word, _)| args.keyword(word));
                *given.ok_or(WireError::Syntax)?.1 = true;
            }
        }
        Ok(options)
    }

    /// Validates the options against the client's current mode, `before`.
    fn validate(self, before: Option<&Mode>) -> Result<TrackingOptions, WireError> {
        let Options { redirect, prefixes, bcast, opt_in, opt_out, no_loop } = self;
        if !bcast && !prefixes.is_empty() {
            return refuse("PREFIX option requires BCAST mode to be enabled");
        }
        let had = match before {
            Some(Mode::Broadcast(had)) => Some(had),
            _ => None,
        };
        if before.is_some() && had.is_some() != bcast {
            return refuse(
                "You can't switch BCAST mode on/off before disabling tracking for this client, and \
                 then re-enabling it with a different mode.",
            );
        }
        if bcast && (opt_in || opt_out) {
            return refuse("OPTIN and OPTOUT are not compatible with BCAST");
        }
        if opt_in && opt_out {
            return refuse("You can't specify both OPTIN mode and OPTOUT mode");
        }
        if opt_in && before == Some(&Mode::OptOut) || opt_out && before == Some(&Mode::OptIn) {
            return refuse(
                "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
                 then re-enabling it with a different mode.",
            );
        }
        let mode = match (bcast, opt_in, opt_out) {
            (true, ..) => Mode::Broadcast(merge_prefixes(had, prefixes)?),
            (_, true, _) => Mode::OptIn,
            (.., true) => Mode::OptOut,
            _ => Mode::All,
        };
        Ok(TrackingOptions { mode, redirect, no_loop })
    }
}

fn refuse<T>(text: &str) -> Result<T, WireError> {
    Err(WireError::Custom(format!("ERR {text}")))
}

/// Merges new prefixes with the existing ones, rejecting overlaps.
fn merge_prefixes(had: Option<&Prefixes>, given: Vec<Box<[u8]>>) -> Result<Prefixes, WireError> {
    let overlap = |a: &[u8], b: &[u8]| a.starts_with(b) || b.starts_with(a);
    let mut all = had.cloned().unwrap_or_default();
    for (at, prefix) in given.iter().enumerate() {
        let existing = all.iter().find(|other| overlap(other, prefix));
        let provided = given[at + 1..].iter().find(|other| overlap(other, prefix));
        let (which, other) = match (existing, provided) {
            (Some(other), _) => ("an existing", other),
            (None, Some(other)) => ("another provided", other),
            (None, None) => continue,
        };
        return refuse(&format!(
            "Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not \
             overlap.",
            lossy(prefix),
            lossy(other)
        ));
    }
    if given.is_empty() {
        // The empty prefix matches every key.
        all.insert(Box::default());
    }
    all.extend(given);
    Ok(all)
}

/// CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]
pub(super) fn tracking(
    cx: &mut Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    let options = Options::parse(cx, argv)?;
    match argv[2].to_ascii_lowercase().as_slice() {
        b"on" => {
            let before =
                cx.session.tracked.as_ref().map(|tracked| &tracked.tracker.tracking_options.mode);
            let validated = options.validate(before)?;
            let number = session_of(cx.shared.clients.incarnation(), cx.client.id);
            let is_direct = cx.session.is_direct;
            // Keys already tracked stay registered under the same session id.
            cx.session.tracked =
                Some(cx.shared.tracking.begin((cx.client, number), is_direct, validated));
        }
        b"off" => (cx.session.tracked, cx.session.caching) = (None, 0),
        _ => return Err(WireError::Syntax),
    }
    notifications::update_interest(cx.shared);
    w.ok();
    Ok(())
}

/// CLIENT CACHING YES|NO
pub(super) fn caching(
    cx: &mut Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    let Some(tracked) = &cx.session.tracked else {
        return refuse(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
             OPTOUT mode enabled",
        );
    };
    let mode = &tracked.tracker.tracking_options.mode;
    match argv[2].to_ascii_lowercase().as_slice() {
        b"yes" if *mode != Mode::OptIn => {
            return refuse(
                "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            );
        }
        b"no" if *mode != Mode::OptOut => {
            return refuse(
                "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            );
        }
        b"yes" | b"no" => cx.session.set_caching_flag(),
        _ => return Err(WireError::Syntax),
    }
    w.ok();
    Ok(())
}

/// Returns the redirect target's id: 0 for none, -1 if tracking is off.
fn redirect(cx: &Context<'_>) -> i64 {
    cx.session
        .tracked
        .as_ref()
        .map_or(-1, |tracked| tracked.tracker.tracking_options.redirect as i64)
}

/// CLIENT GETREDIR
pub(super) fn get_redir(cx: &Context<'_>, w: &mut Writer<'_>) {
    w.int(redirect(cx));
}

/// CLIENT TRACKINGINFO
pub(super) fn info(cx: &Context<'_>, w: &mut Writer<'_>) {
    let tracker = cx.session.tracked.as_ref().map(|tracked| &tracked.tracker);
    let mode = tracker.map(|tracker| &tracker.tracking_options.mode);
    let has_flag = cx.session.has_caching_flag();
    let (opt_in, opt_out) = (mode == Some(&Mode::OptIn), mode == Some(&Mode::OptOut));
    let flags = [
        (tracker.is_none(), "off"),
        (tracker.is_some(), "on"),
        (matches!(mode, Some(Mode::Broadcast(_))), "bcast"),
        (opt_in, "optin"),
        (opt_in && has_flag, "caching-yes"),
        (opt_out, "optout"),
        (opt_out && has_flag, "caching-no"),
        (tracker.is_some_and(|tracker| tracker.tracking_options.no_loop), "noloop"),
        (cx.client.is_redirect_broken(), "broken_redirect"),
    ];
    let flags: Vec<&str> = flags.iter().filter(|(set, _)| *set).map(|(_, name)| *name).collect();
    w.map(3);
    w.bulk(b"flags");
    w.set(flags.len());
    flags.iter().for_each(|flag| w.bulk(flag.as_bytes()));
    w.bulk(b"redirect");
    w.int(redirect(cx));
    w.bulk(b"prefixes");
    match mode {
        Some(Mode::Broadcast(prefixes)) => {
            w.array(prefixes.len());
            prefixes.iter().for_each(|prefix| w.bulk(prefix));
        }
        _ => w.array(0),
    }
}
