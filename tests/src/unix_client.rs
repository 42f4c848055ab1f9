//! A Unix socket client that receives the file descriptors passed with replies.

use std::fs::File;
use std::io::{IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use crate::node::Node;
use crate::resp::push_request;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A connection to a node's Unix socket.
pub struct Local(pub UnixStream);

impl Local {
    /// Connects to a node.
    pub fn of(node: &Node) -> Local {
        let socket = UnixStream::connect(node.info("unixsocket")).expect("it listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a time");
        Local(socket)
    }

    /// Sends a command. Returns its reply, which must be short, and any file descriptor passed with
    /// it.
    pub fn call(&mut self, words: &[&str]) -> (String, Option<File>) {
        let mut request = Vec::new();
        push_request(&mut request, words);
        self.0.write_all(&request).expect("it is taken");
        let (mut bytes, mut space) = ([0; 1024], [MaybeUninit::uninit(); 64]);
        let mut beside = RecvAncillaryBuffer::new(&mut space);
        let into = &mut [IoSliceMut::new(&mut bytes)];
        let len =
            recvmsg(&self.0, into, &mut beside, RecvFlags::CMSG_CLOEXEC).expect("a reply").bytes;
        let file = beside.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next().map(File::from),
            _ => None,
        });
        (String::from_utf8_lossy(&bytes[..len]).trim_end().to_owned(), file)
    }

    /// Maps a key. Returns its value and the file's inode number.
    pub fn map(&mut self, key: &str) -> (String, u64) {
        let ((reply, file), mut text) = (self.call(&["CAIRN.MAP", key]), String::new());
        let mut file = file.unwrap_or_else(|| panic!("no descriptor came with {reply}"));
        file.read_to_string(&mut text).expect("readable");
        assert_eq!(reply, format!(":{}", text.len()));
        (text, file.metadata().expect("a file").ino())
    }
}
