//! Hot reload of operator-issued peer certificates: the files are polled, and changes take effect
//! without a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_host::clock;
use cairn_protocol::ids::NodeId;
use cairn_transport::quic::QuicTransport;
use cairn_transport::tls::Identity;

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Warn daily from this many days before a certificate expires.
const WARN_DAYS: u64 = 14;

/// The certificate files and the transport that uses them.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// The transport to update.
    pub transport: Arc<QuicTransport>,
    /// The node id that the certificate must contain.
    pub node: NodeId,
    /// Paths of the CA certificates, the node's certificate and its private key.
    pub files: [PathBuf; 3],
}

/// State of the last reload.
#[derive(Debug, Default)]
struct ReloadState {
    used: Option<Identity>,
    /// The last reload error.
    failed: String,
    /// Days remaining at the last expiry warning.
    days: Option<u64>,
}

impl Certificates {
    /// Polls the files for as long as the node runs.
    pub async fn run(self) {
        let mut seen = ReloadState::default();
        loop {
            self.poll(&mut seen, Duration::from_millis(clock::wall_ms()));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reloads changed files and warns if expiry is near. `now` is Unix time.
    fn poll(&self, seen: &mut ReloadState, now: Duration) {
        match self.reload(seen.used.as_ref()) {
            Ok(None) => seen.failed.clear(),
            Ok(Some(identity)) => {
                if seen.used.is_some() {
                    tracing::info!("reloaded the peer certificates");
                }
                *seen = ReloadState { used: Some(identity), ..ReloadState::default() };
            }
            // The files may be partly updated. Log each error once.
            Err(why) if why != seen.failed => {
                tracing::warn!("cannot reload the peer certificates: {why}");
                seen.failed = why;
            }
            Err(_) => {}
        }
        let Some(used) = &seen.used else { return };
        let days = used.days_left(now);
        self.transport.set_certificate_days(days);
        if days <= WARN_DAYS && seen.days != Some(days) {
            tracing::warn!("{}", warning(&self.files[1], used, now));
            seen.days = Some(days);
        }
    }

    /// Installs the identity in the files if it differs from `used`.
    fn reload(&self, used: Option<&Identity>) -> Result<Option<Identity>, String> {
        let [ca, certificate, key] = &self.files;
        let found = Identity::from_files(self.node, ca, certificate, key);
        let found = found.map_err(|error| error.to_string())?;
        if used.is_some_and(|used| used.is_same(&found)) {
            return Ok(None);
        }
        self.transport.renew(&found).map_err(|error| error.to_string())?;
        Ok(Some(found))
    }
}

/// Returns the validity warning for `own`'s certificate in `file`, at Unix time `now`.
pub(super) fn warning(file: &Path, own: &Identity, now: Duration) -> String {
    let until = match own.validation_error(now) {
        Some(problem) => format!("is not currently valid, so peers reject this node: {problem}"),
        None => {
            let days = own.days_left(now);
            format!("expires in {days} days, after which peers will reject this node")
        }
    };
    format!(
        "the certificate in {} {until}; replace the file, which is reloaded without a restart",
        file.display()
    )
}

#[cfg(test)]
mod tests {
    use cairn_protocol::cluster::message::Introduce;
    use cairn_protocol::cluster::{Reply, Request};
    use cairn_protocol::ids::ClusterId;
    use cairn_transport::quic::{Limits, Options};
    use cairn_transport::{BoxFuture, Incoming, Transport};

    use super::*;

    /// Issues certificates from a new CA, valid until the end of 2029.
    fn issue(dir: &Path, nodes: [u64; 2]) {
        let write =
            |name: String, text: String| std::fs::write(dir.join(name), text).expect("written");
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut ca = rcgen::CertificateParams::default();
        ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        write("ca.pem".into(), ca.self_signed(&key).expect("an authority").pem());
        let issuer = rcgen::Issuer::new(ca, key);
        for node in nodes {
            let key = rcgen::KeyPair::generate().expect("a key");
            let names = vec![format!("node-{node}.cairn")];
            let mut params = rcgen::CertificateParams::new(names).expect("a name");
            params.not_before = rcgen::date_time_ymd(2020, 1, 1);
            params.not_after = rcgen::date_time_ymd(2030, 1, 1);
            write(format!("{node}.pem"), params.signed_by(&key, &issuer).expect("signed").pem());
            write(format!("{node}.key"), key.serialize_pem());
        }
    }

    fn node(dir: &Path, node: u64) -> Certificates {
        let files = ["ca.pem".into(), format!("{node}.pem"), format!("{node}.key")];
        let files = files.map(|name| dir.join(name));
        let [ca, certificate, key] = &files;
        let node = NodeId(node);
        let options = Options {
            identity: Identity::from_files(node, ca, certificate, key).expect("an identity"),
            listen: ([127, 0, 0, 1], 0).into(),
            advertise: String::new(),
            client_advertise: String::new(),
            prefers_follower: false,
            cluster: ClusterId::NONE,
            boot_id: [0; 16],
            limits: Limits::default(),
        };
        let transport = Arc::new(QuicTransport::start(options).expect("a transport"));
        transport.serve(Arc::new(|incoming: Incoming| -> BoxFuture<_> {
            Box::pin(async move {
                let Request::Introduce(introduce) = incoming.request else { panic!("not asked") };
                Ok(Reply::Introduce(introduce))
            })
        }));
        Certificates { transport, node, files }
    }

    /// Whether `a` and `b` authenticate each other on a new connection.
    fn connects(a: &Certificates, b: &Certificates) -> bool {
        let introduce = Introduce {
            member: cairn_protocol::cluster::message::Member {
                node: a.node,
                address: String::new(),
            },
            expect: 0,
            shards: 1,
            cluster: ClusterId::NONE,
            met: Vec::new(),
        };
        let address = b.transport.local_address().to_string();
        let request = Request::Introduce(introduce);
        let call = a.transport.call_address(&address, request, Duration::from_secs(5));
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(call).is_ok()
    }

    #[test]
    fn certificates_reload_at_runtime_and_expiry_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        issue(dir.path(), [1, 2]);
        let (a, b) = (node(dir.path(), 1), node(dir.path(), 2));
        let (mut of_a, mut of_b) = (ReloadState::default(), ReloadState::default());
        // The 20th of December 2029.
        let now = Duration::from_secs(1_892_419_200);
        a.poll(&mut of_a, now);
        b.poll(&mut of_b, now);
        assert!(connects(&a, &b));
        assert_eq!((a.transport.certificate_days(), of_a.days), (Some(12), Some(12)));
        a.poll(&mut of_a, now + Duration::from_secs(20 * 86_400));
        assert_eq!(a.transport.certificate_days(), Some(0));
        let problem = of_a.used.as_ref().and_then(|used| used.validation_error(Duration::ZERO));
        assert!(
            problem.is_some_and(|why| why.contains("not yet valid, and will be in 18262 days"))
        );
        a.poll(&mut of_a, Duration::ZERO);
        assert_eq!(a.transport.certificate_days(), Some(0), "it is valid later, and not now");

        issue(dir.path(), [1, 2]);
        std::fs::write(&a.files[2], "half written").expect("written");
        a.poll(&mut of_a, now);
        assert!(of_a.failed.contains("1.key") && connects(&a, &b), "{}", of_a.failed);
        issue(dir.path(), [1, 2]);
        a.poll(&mut of_a, now);
        assert!(!connects(&a, &b), "only one has read the new ones");
        b.poll(&mut of_b, now);
        assert!(connects(&a, &b) && connects(&b, &a));
    }
}
