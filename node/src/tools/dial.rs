//! Blocking connections from the tools to a node, plaintext or TLS.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring as ring_provider};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, StreamOwned,
};

use crate::ops::config::TlsArgs;
use crate::transport::tls::{certificates_in, key_in};

/// A connection to a node.
pub(super) enum Wire {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Wire {
    /// Connects to `host`, with `patience` as the connect, read and write timeout.
    ///
    /// # Errors
    /// The connection or the TLS setup fails.
    pub fn dial(
        host: &str,
        port: u16,
        tls: Option<&TlsArgs>,
        patience: Duration,
    ) -> io::Result<Wire> {
        let socket = connect(host, port, patience)?;
        socket.set_read_timeout(Some(patience))?;
        socket.set_write_timeout(Some(patience))?;
        let Some(tls) = tls else { return Ok(Wire::Plain(socket)) };
        let is_here = socket.peer_addr()?.ip().to_canonical().is_loopback();
        let config = config(tls, is_here).map_err(io::Error::other)?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let session = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        Ok(Wire::Tls(Box::new(StreamOwned::new(session, socket))))
    }

    /// Sets the read timeout.
    pub fn set_read_timeout(&self, patience: Duration) -> io::Result<()> {
        let socket = match self {
            Wire::Plain(socket) => socket,
            Wire::Tls(stream) => &stream.sock,
        };
        socket.set_read_timeout(Some(patience))
    }

    /// Whether the peer has closed the connection. Valid only while no reply is outstanding.
    pub fn is_closed(&self) -> bool {
        let socket = match self {
            Wire::Plain(socket) => socket,
            Wire::Tls(stream) => &stream.sock,
        };
        let looked = socket.set_nonblocking(true).and_then(|()| socket.peek(&mut [0]));
        let is_set_back = socket.set_nonblocking(false).is_ok();
        let is_silent = looked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        !(is_silent && is_set_back)
    }

    /// Closes the write side. Replies can still be read.
    pub fn finish_writing(&mut self) -> io::Result<()> {
        match self {
            Wire::Plain(socket) => socket.shutdown(Shutdown::Write),
            Wire::Tls(stream) => {
                stream.conn.send_close_notify();
                stream.flush()
            }
        }
    }
}

impl Read for Wire {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Wire::Plain(socket) => socket.read(buffer),
            Wire::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Wire::Plain(socket) => socket.write(bytes),
            Wire::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Wire::Plain(socket) => socket.flush(),
            Wire::Tls(stream) => stream.flush(),
        }
    }
}

/// Tries all addresses of a name, since `localhost` may first resolve to an unused `::1`.
fn connect(host: &str, port: u16, patience: Duration) -> io::Result<TcpStream> {
    if host.starts_with('/') {
        // Unix and TCP sockets support the same calls, except those for addresses.
        return UnixStream::connect(host).map(|socket| OwnedFd::from(socket).into());
    }
    let mut failure = io::Error::other("the name has no address");
    for address in (host, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, patience) {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Builds the client TLS configuration. `is_here` is true if the node is reached over loopback.
pub(super) fn config(tls: &TlsArgs, is_here: bool) -> Result<ClientConfig, String> {
    let provider = Arc::new(ring_provider::default_provider());
    let chain = match &tls.cacert {
        Some(file) => {
            let mut roots = RootCertStore::empty();
            for authority in certificates_in(file).map_err(|error| error.to_string())? {
                roots.add(authority).map_err(|error| format!("{}: {error}", file.display()))?;
            }
            let judge =
                WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
            Some(judge.build().map_err(|error| error.to_string())?)
        }
        None if is_here || tls.insecure => None,
        None => {
            return Err("give --cacert FILE with its CA certificate, or --insecure to skip \
                        verification"
                .to_owned());
        }
    };
    let judge =
        NodeCertVerifier { chain, compares_names: !is_here, provider: Arc::clone(&provider) };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(judge));
    let (Some(cert), Some(key)) = (&tls.cert, &tls.key) else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = certificates_in(cert).map_err(|error| error.to_string())?;
    let key = key_in(key, &tls.key_pass).map_err(|error| error.to_string())?;
    builder.with_client_auth_cert(chain, key).map_err(|error| error.to_string())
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

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_name_is_tried_at_all_of_its_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        connect("localhost", port, Duration::from_secs(2)).expect("it listens on one of them");
    }
}
