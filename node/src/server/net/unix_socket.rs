//! The Unix socket: clients on this machine speak RESP there as at the port, and may be passed descriptors.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};

use crate::ops::config::Settings;

/// The socket's name in `--dir`, unless `--unixsocket` gives a path.
const NAME: &str = "cairn.sock";

/// A socket that is listened on. Its file goes with it.
#[derive(Debug)]
pub struct UnixSocket {
    /// Clients wait here until they are accepted.
    pub listener: UnixListener,
    path: PathBuf,
}

impl UnixSocket {
    /// Listens where the settings say, and leaves the path in them: an empty one if there is no socket.
    ///
    /// # Errors
    /// A path that was given cannot be used. The default one is left out then.
    pub fn listen(settings: &mut Settings) -> Result<Option<UnixSocket>, String> {
        let given = settings.unixsocket.replace(PathBuf::new());
        let is_given = given.is_some();
        let path = given.unwrap_or_else(|| settings.dir.join(NAME));
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        match UnixSocket::at(&path, settings) {
            Ok(socket) => {
                settings.unixsocket = Some(socket.path.clone());
                Ok(Some(socket))
            }
            Err(error) => {
                let text = format!(
                    "cannot listen on {}: {error}; choose another --unixsocket",
                    path.display()
                );
                if is_given {
                    return Err(text);
                }
                tracing::info!("{text} if clients are to map values");
                Ok(None)
            }
        }
    }

    fn at(path: &Path, settings: &Settings) -> io::Result<UnixSocket> {
        let path = std::path::absolute(path)?;
        let is_socket =
            fs::symlink_metadata(&path).is_ok_and(|there| there.file_type().is_socket());
        let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && UnixStream::connect(&path).is_err_and(is_refused) {
            // A process that was killed has left it.
            fs::remove_file(&path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&path)?)?;
        let bound = UnixSocket { listener: socket.try_clone()?.into(), path };
        // Nobody can connect before the socket listens, so nobody gets in by the wider mode that it was made with.
        if settings.unixsocketperm != 0 {
            fs::set_permissions(&bound.path, Permissions::from_mode(settings.unixsocketperm))?;
        }
        socket.listen(i32::try_from(settings.tcp_backlog).unwrap_or(i32::MAX))?;
        socket.set_nonblocking(true)?;
        Ok(bound)
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // The next start removes a file that stays.
        let _ = fs::remove_file(&self.path);
    }
}
