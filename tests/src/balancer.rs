//! A TCP proxy that acts like a load balancer or a Kubernetes service.

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Connect timeout per server, before the next is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Forwards each connection to the first server that accepts it. Runs until the process exits.
#[derive(Debug)]
pub struct Balancer {
    address: SocketAddr,
    servers: Arc<Mutex<Vec<SocketAddr>>>,
}

impl Balancer {
    /// Starts a balancer for `servers` on a free port.
    pub fn start(servers: Vec<SocketAddr>) -> Balancer {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("a bound socket has an address");
        let servers = Arc::new(Mutex::new(servers));
        let current = Arc::clone(&servers);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let servers = current.lock().clone();
                std::thread::spawn(move || proxy(&client, &servers));
            }
        });
        Balancer { address, servers }
    }

    /// Returns the address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Replaces the servers for new connections.
    pub fn set_servers(&self, servers: Vec<SocketAddr>) {
        *self.servers.lock() = servers;
    }
}

/// Relays data both ways until either side disconnects. Closes the client's connection if no server
/// is reachable.
fn proxy(client: &TcpStream, servers: &[SocketAddr]) {
    let connect = |at: &SocketAddr| TcpStream::connect_timeout(at, CONNECT_TIMEOUT).ok();
    let Some(server) = servers.iter().find_map(connect) else { return };
    // Disable Nagle's algorithm, which would delay small requests.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    std::thread::scope(|scope| {
        scope.spawn(|| copy(client, &server));
        copy(&server, client);
    });
}

/// Relays one direction of a connection until it ends.
pub(crate) fn copy(mut from: &TcpStream, mut to: &TcpStream) {
    // On EOF or error, shut down the other direction too.
    let _ = std::io::copy(&mut from, &mut to);
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn connections_go_to_the_first_server_that_is_there() {
        let serve = |name: &'static [u8]| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let address = listener.local_addr().expect("it is bound");
            // Accept one connection, then stop listening.
            let served = std::thread::spawn(move || {
                let (mut client, _) = listener.accept().expect("a connection");
                drop(listener);
                client.write_all(name).expect("it is open");
            });
            (address, served)
        };
        let ((first, served), (second, _)) = (serve(b"first"), serve(b"second"));
        let balancer = Balancer::start(vec![first, second]);
        let ask = || {
            let mut said = String::new();
            let mut conn = TcpStream::connect(balancer.address()).expect("it listens");
            conn.read_to_string(&mut said).expect("the server's end comes through");
            said
        };
        assert_eq!(ask(), "first");
        served.join().expect("it has served");
        assert_eq!(ask(), "second");
        balancer.set_servers(Vec::new());
        assert_eq!(ask(), "");
    }
}
