//! A test certificate authority for nodes and clients.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SigningKey, date_time_ymd,
};

/// A CA that keeps its own and all issued certificates in one directory.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    dir: PathBuf,
}

impl Authority {
    /// Creates a CA and writes its certificate to `ca.pem`.
    pub fn new(dir: &Path) -> Authority {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // OpenSSL treats a certificate whose subject equals its issuer as self-signed.
        params.distinguished_name.push(DnType::CommonName, "Authority of tests");
        let certificate = params.self_signed(&key).expect("an authority");
        std::fs::write(dir.join("ca.pem"), certificate.pem()).expect("written");
        Authority { issuer: Issuer::new(params, key), dir: dir.to_owned() }
    }

    /// Issues a certificate for `names` into `FILE.pem`, with its key in `FILE.key`.
    pub fn issue(&self, file: &str, names: &[&str]) {
        let key = KeyPair::generate().expect("a key");
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("names");
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        let write = |end: &str, text: String| {
            std::fs::write(self.dir.join(format!("{file}.{end}")), text).expect("written");
        };
        write("pem", certificate.pem());
        write("key", key.serialize_pem());
    }

    /// Issues a certificate for localhost.
    pub fn issue_local(&self, file: &str) {
        self.issue(file, &["localhost", "127.0.0.1"]);
    }

    /// Issues an X.509 v1 certificate, as older OpenSSL does and rcgen cannot, into `FILE.pem` and
    /// `FILE.key`. It expires at the start of the year `until`.
    pub fn issue_version_one(&self, file: &str, until: i32) {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(until, 1, 1);
        let newer = params.signed_by(&key, &self.issuer).expect("a certificate");
        let (whole, _) = element(newer.der());
        let (signed, rest) = element(whole.content);
        let (algorithm, _) = element(rest);
        // Drop the version (the first field) and the extensions (the last).
        let (_, mut rest) = element(signed.content);
        let mut fields = Vec::new();
        while rest.first().is_some_and(|tag| *tag != EXTENSIONS) {
            let (field, behind) = element(rest);
            fields.extend(field.whole);
            rest = behind;
        }
        let signed = wrap(SEQUENCE, &fields);
        let mut signature = vec![0];
        signature.extend(self.issuer.key().sign(&signed).expect("a signature"));
        let parts = [&signed, algorithm.whole, &wrap(BIT_STRING, &signature)].concat();
        let text = STANDARD.encode(wrap(SEQUENCE, &parts));
        let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
        std::fs::write(self.dir.join(format!("{file}.pem")), pem).expect("written");
        std::fs::write(self.dir.join(format!("{file}.key")), key.serialize_pem()).expect("written");
    }
}

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
const EXTENSIONS: u8 = 0xa3;

/// A DER-encoded element.
struct Element<'a> {
    whole: &'a [u8],
    content: &'a [u8],
}

/// Splits off the first DER element.
fn element(der: &[u8]) -> (Element<'_>, &[u8]) {
    let (head, len) = match der[1] {
        short @ 0..0x80 => (2, usize::from(short)),
        long => {
            let bytes = usize::from(long - 0x80);
            let len = der[2..2 + bytes].iter().fold(0, |len, byte| len << 8 | usize::from(*byte));
            (2 + bytes, len)
        }
    };
    let (whole, behind) = der.split_at(head + len);
    (Element { whole, content: &whole[head..] }, behind)
}

fn wrap(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = content.len();
    let head = match len {
        0..0x80 => vec![tag, len as u8],
        0x80..0x100 => vec![tag, 0x81, len as u8],
        _ => vec![tag, 0x82, (len >> 8) as u8, len as u8],
    };
    [&head, content].concat()
}
