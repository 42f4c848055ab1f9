//! Lenient PEM (RFC 7468) parser for certificates and keys. It accepts comments and attributes
//! around blocks, files concatenated without a newline, and Windows encodings. An unusable block
//! gives an actionable error and is never skipped: an incomplete chain would only show when peers
//! reject the node.

use cairn_host::text_file;
use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

const DASHES: &str = "-----";
const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";

/// A PEM block.
#[derive(Debug)]
struct Block<'a> {
    /// The label, such as `CERTIFICATE`.
    label: &'a str,
    /// The text between the BEGIN and END lines.
    body: &'a str,
}

impl Block<'_> {
    fn is_encrypted(&self) -> bool {
        self.label.starts_with("ENCRYPTED") || self.body.contains("ENCRYPTED")
    }

    /// Returns the block as normalized PEM with the given label.
    fn text(&self, label: &str) -> String {
        let body: Vec<&str> = self.body.split_whitespace().collect();
        format!("{BEGIN}{label}{DASHES}\n{}\n{END}{label}{DASHES}\n", body.join("\n"))
    }
}

/// Returns a file's certificates in order. Fails if there are none.
pub(super) fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read(bytes)?;
    let blocks = blocks(&text)?;
    let mut found = Vec::new();
    for block in &blocks {
        match block.label {
            "CERTIFICATE" | "X509 CERTIFICATE" => found.push(parse(block, "CERTIFICATE")?),
            "TRUSTED CERTIFICATE" => {
                return Err(
                    "it holds a TRUSTED CERTIFICATE, which only OpenSSL reads: convert it \
                            with `openssl x509 -in FILE -out FILE.pem`"
                        .to_owned(),
                );
            }
            _ => {}
        }
    }
    if found.is_empty() {
        return Err(format!("no PEM certificate in it{}", found_labels_hint(&blocks)));
    }
    Ok(found)
}

/// Parses the first private key in a PEM file's contents.
pub(super) fn key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = read(bytes)?;
    let blocks = blocks(&text)?;
    let key = blocks.iter().find(|block| block.label.ends_with("PRIVATE KEY"));
    let key =
        key.ok_or_else(|| format!("no PEM private key in it{}", found_labels_hint(&blocks)))?;
    if key.is_encrypted() {
        return Err(
            "the key in it is encrypted, and a node cannot prompt for the password: write \
                    it without one, with `openssl pkey -in FILE -out FILE.plain`, readable only \
                    by the node; for the client port's key, you can use --tls-key-file-pass"
                .to_owned(),
        );
    }
    match key.label {
        "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => parse(key, key.label),
        label => Err(format!(
            "the key in it is an {label}, which is not a TLS key: generate one with `openssl \
             genpkey -algorithm ed25519`"
        )),
    }
}

/// Returns a file's private key, which may be password-encrypted (PKCS #8).
pub(super) fn key_with_password(
    bytes: &[u8],
    password: &str,
) -> Result<PrivateKeyDer<'static>, String> {
    let text = read(bytes)?;
    let blocks = blocks(&text)?;
    let encrypted = blocks.iter().find(|block| block.label == "ENCRYPTED PRIVATE KEY");
    let is_old =
        blocks.iter().any(|block| block.label != "ENCRYPTED PRIVATE KEY" && block.is_encrypted());
    if is_old && !password.is_empty() {
        return Err(
            "the key in it is encrypted in OpenSSL's legacy format, which is unsupported: \
                    convert it with `openssl pkcs8 -topk8 -in FILE -out FILE.pem`, using the same \
                    password"
                .to_owned(),
        );
    }
    let Some(encrypted) = encrypted.filter(|_| !password.is_empty()) else { return key(bytes) };
    let (_, document) = SecretDocument::from_pem(&encrypted.text(encrypted.label))
        .map_err(|error| format!("the key in it is damaged: {error}"))?;
    let plain = EncryptedPrivateKeyInfo::try_from(document.as_bytes())
        .and_then(|encrypted| encrypted.decrypt(password))
        .map_err(|error| {
            format!(
                "the key in it cannot be decrypted with the given password ({error}): check the \
                 password, or write the key without one, with `openssl pkey -in FILE -out \
                 FILE.plain`"
            )
        })?;
    Ok(PrivatePkcs8KeyDer::from(plain.as_bytes().to_vec()).into())
}

fn parse<T: PemObject>(block: &Block<'_>, label: &str) -> Result<T, String> {
    let parsed = T::from_pem_slice(block.text(label).as_bytes());
    parsed.map_err(|error| format!("the {} in it is damaged: {error}", block.label))
}

/// Decodes a file to text. Text around the blocks is ignored and may be in any encoding.
fn read(bytes: &[u8]) -> Result<String, String> {
    // DER starts with a SEQUENCE tag and a long-form length, which text never does.
    if let [0x30, 0x80..=0xff, ..] = bytes {
        return Err("it is not PEM but binary (DER or PKCS #12): convert it with `openssl x509 \
                    -inform der`, `openssl pkey -inform der` or `openssl pkcs12 -nodes`"
            .to_owned());
    }
    let text =
        text_file::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    // Unescape newlines from JSON or a single-line environment variable.
    Ok(text.replace("\\n", "\n"))
}

fn blocks(text: &str) -> Result<Vec<Block<'_>>, String> {
    let (mut found, mut rest) = (Vec::new(), text);
    while let Some(begin) = rest.find(BEGIN) {
        let after = &rest[begin + BEGIN.len()..];
        let cut_short = || "it is truncated: a BEGIN in it has no END".to_owned();
        let (label, after) = after.split_once(DASHES).ok_or_else(cut_short)?;
        let (body, after) = after.split_once(END).ok_or_else(cut_short)?;
        let (end, after) = after.split_once(DASHES).ok_or_else(cut_short)?;
        if label != end || body.contains(DASHES) {
            return Err(format!("it is truncated: BEGIN {label} in it is followed by END {end}"));
        }
        found.push(Block { label, body });
        rest = after;
    }
    Ok(found)
}

/// Lists a file's block labels, for the error about a wrong file.
fn found_labels_hint(blocks: &[Block<'_>]) -> String {
    let mut labels: Vec<&str> = blocks.iter().map(|block| block.label).collect();
    labels.dedup();
    if labels.is_empty() { String::new() } else { format!(", but {}", labels.join(", ")) }
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, generate_simple_self_signed};

    use super::*;

    fn certificate(name: &str) -> String {
        generate_simple_self_signed(vec![name.to_owned()]).expect("a certificate").cert.pem()
    }

    #[test]
    fn every_certificate_is_read_however_the_file_was_put_together() {
        let (a, b) = (certificate("a"), certificate("b"));
        let wanted = certificates(format!("{a}{b}").as_bytes()).expect("two");
        assert_eq!(wanted.len(), 2);
        let (a, b) = (a.trim(), b.trim());
        let wide: Vec<u8> =
            format!("\u{feff}{a}\r\n{b}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            format!("{a}{b}").into_bytes(),
            format!("\u{feff}{a}\n{b}\n").into_bytes(),
            format!("{a}\n{b}").replace('\n', "\r\n").into_bytes(),
            format!("{a}\n{b}").replace('\n', "\r").into_bytes(),
            format!("{a}\n{b}\n").replace('\n', "\\n").into_bytes(),
            format!("  {a}\n\t{b}").replace('\n', "\n    ").into_bytes(),
            format!("Bag Attributes\n    friendlyName: b\nsubject=CN = a\n{a}\n# the next\n{b}\n")
                .into_bytes(),
            [b"# caf\xe9\n", format!("{a}\n{b}").as_bytes()].concat(),
            format!("{}\n{a}{b}", KeyPair::generate().expect("a key").serialize_pem()).into_bytes(),
            wide,
        ] {
            let text = String::from_utf8_lossy(&bytes).into_owned();
            assert_eq!(certificates(&bytes).as_ref(), Ok(&wanted), "{text}");
        }
    }

    #[test]
    fn unusable_files_give_actionable_errors() {
        let (a, key_text) = (certificate("a"), KeyPair::generate().expect("a key").serialize_pem());
        let cut = a[..a.len() / 2].to_owned();
        for (text, part) in [
            (String::new(), "no PEM certificate in it"),
            (key_text.clone(), "but PRIVATE KEY"),
            (cut.clone(), "truncated"),
            (format!("{a}{cut}{a}"), "truncated"),
            (a.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "openssl x509"),
            (a.replace("MII", "M!I"), "damaged"),
        ] {
            let error = certificates(text.as_bytes()).expect_err(&text);
            assert!(error.contains(part), "{error}");
        }
        assert!(certificates(b"\x30\x82\x01\x02").expect_err("DER").contains("-inform der"));
        let pkcs1 = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n\
                     AAAA\n-----END RSA PRIVATE KEY-----\n";
        for (text, part) in [
            (key_text.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"), "openssl pkey -in"),
            (pkcs1.to_owned(), "openssl pkey -in"),
            (key_text.replace("PRIVATE KEY", "OPENSSH PRIVATE KEY"), "not a TLS key"),
            (a, "but CERTIFICATE"),
        ] {
            let error = key(text.as_bytes()).expect_err(&text);
            assert!(error.contains(part), "{error}");
        }
        let old = key_with_password(pkcs1.as_bytes(), "secret").expect_err("not PKCS #8");
        assert!(old.contains("-topk8"), "{old}");
        let parameters =
            "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
        key(format!("{parameters}{key_text}").as_bytes()).expect("the key is behind them");
    }
}
