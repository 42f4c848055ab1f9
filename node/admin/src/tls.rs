//! The tools' TLS policy, which is more lenient than the client library's on this machine.

use std::sync::Arc;

use cairn_client::Tls;
use cairn_transport::tls::{certificates_in, key_in};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring as ring_provider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use crate::args::TlsArgs;

/// Builds the client TLS configuration. `is_loopback` describes the server's address.
pub(super) fn client_config(tls: &TlsArgs, is_loopback: bool) -> Result<Tls, String> {
    let provider = Arc::new(ring_provider::default_provider());
    let chain = match &tls.cacert {
        Some(file) => {
            let mut roots = RootCertStore::empty();
            for authority in certificates_in(file).map_err(|error| error.to_string())? {
                roots.add(authority).map_err(|error| format!("{}: {error}", file.display()))?;
            }
            let verifier =
                WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
            Some(verifier.build().map_err(|error| error.to_string())?)
        }
        None if is_loopback || tls.insecure => None,
        None => {
            return Err("give --cacert FILE with its CA certificate, or --insecure to skip \
                        verification"
                .to_owned());
        }
    };
    let verifier =
        NodeCertVerifier { chain, compares_names: !is_loopback, provider: Arc::clone(&provider) };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let (Some(cert), Some(key)) = (&tls.cert, &tls.key) else {
        return Ok(builder.with_no_client_auth().into());
    };
    let chain = certificates_in(cert).map_err(|error| error.to_string())?;
    let key = key_in(key, tls.key_pass.as_deref().unwrap_or_default())
        .map_err(|error| error.to_string())?;
    builder.with_client_auth_cert(chain, key).map(Tls::from).map_err(|error| error.to_string())
}

/// Verifies the server's certificate. Over loopback the name is not checked, because health checks
/// use an address that is not in the certificate and no third party is in between. Without a CA,
/// any certificate is accepted.
#[derive(Debug)]
struct NodeCertVerifier {
    chain: Option<Arc<WebPkiServerVerifier>>,
    compares_names: bool,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for NodeCertVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        // The name is checked last, so a name error means that all other checks passed.
        match chain.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.compares_names => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
