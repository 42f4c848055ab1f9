//! The Unix socket. It serves RESP like the TCP port, and can also pass file descriptors.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use cairn_config::Settings;
use cairn_host::private_files;
use socket2::{Domain, SockAddr, Socket, Type};

/// The socket's name in `--dir`, unless `--unixsocket` gives a path.
const NAME: &str = "cairn.sock";

/// A listening Unix socket. Its file is removed on drop.
#[derive(Debug)]
pub struct UnixSocket {
    /// The listener.
    pub listener: UnixListener,
    path: PathBuf,
}

impl UnixSocket {
    /// Listens at the configured path and stores the actual path in `settings`; empty if there is
    /// no socket.
    ///
    /// # Errors
    /// An explicit path is unusable. An unusable default path only disables the socket.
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
            fs::symlink_metadata(&path).is_ok_and(|existing| existing.file_type().is_socket());
        let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && UnixStream::connect(&path).is_err_and(is_refused) {
            // A stale socket, left by a killed process.
            fs::remove_file(&path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&path)?)?;
        let bound = UnixSocket { listener: socket.try_clone()?.into(), path };
        // Set the mode before listening, so that no client can connect under the wider initial
        // mode.
        let mode = private_files::socket_mode(settings.unixsocketperm);
        fs::set_permissions(&bound.path, Permissions::from_mode(mode))?;
        socket.listen(i32::try_from(settings.tcp_backlog).unwrap_or(i32::MAX))?;
        socket.set_nonblocking(true)?;
        Ok(bound)
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // If this fails, the next start removes the file.
        let _ = fs::remove_file(&self.path);
    }
}
