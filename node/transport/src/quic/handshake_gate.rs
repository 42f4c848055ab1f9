//! Admission control for incoming handshakes. Anyone who can reach the port can start one and go
//! silent, which must not lock out the peers.
//!
//! A quarter of the slots are reserved for known peer addresses, and each unknown address gets only
//! a few of the rest. Under contention, a source address must pass address validation first.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};

use parking_lot::Mutex;

use super::Limits;

/// Maximum number of known peer addresses. Further ones count as unknown.
const KNOWN_MAX: usize = 1024;

/// Tracks pending handshakes.
#[derive(Debug, Default)]
pub(super) struct HandshakeGate(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    waiting: usize,
    from: HashMap<IpAddr, usize>,
    known: HashSet<IpAddr>,
}

/// The decision on an incoming handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GateDecision {
    /// Admitted. It holds a slot until [`HandshakeGate::leave`].
    Admit,
    /// Address validation is required first.
    ValidateAddress,
    /// No slot is free.
    Full,
}

impl HandshakeGate {
    /// Registers a known peer address.
    pub(super) fn add_known(&self, address: IpAddr) {
        let mut state = self.0.lock();
        if state.known.len() < KNOWN_MAX {
            state.known.insert(source(address));
        }
    }

    /// Requests a handshake slot. `is_proven` means that the address has been validated.
    pub(super) fn enter(&self, address: IpAddr, is_proven: bool, limits: &Limits) -> GateDecision {
        let mut state = self.0.lock();
        let entry = state.decide(source(address), is_proven, limits);
        if entry == GateDecision::Admit {
            state.waiting += 1;
            *state.from.entry(source(address)).or_default() += 1;
        }
        entry
    }

    /// Releases a slot after the handshake has finished or timed out.
    pub(super) fn leave(&self, address: IpAddr) {
        let mut state = self.0.lock();
        state.waiting = state.waiting.saturating_sub(1);
        let address = source(address);
        if let Some(count) = state.from.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                state.from.remove(&address);
            }
        }
    }

    /// Returns the number of pending handshakes.
    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        self.0.lock().waiting
    }
}

impl State {
    fn decide(&self, address: IpAddr, is_proven: bool, limits: &Limits) -> GateDecision {
        let is_known = self.known.contains(&address);
        let is_trusted = is_known || limits.trusts_loopback && address.is_loopback();
        let own = self.from.get(&address).copied().unwrap_or_default();
        let reserved = if is_known { 0 } else { limits.handshakes_max / 4 };
        let is_over_limit = !is_trusted && own >= limits.handshakes_per_address;
        if !is_proven && (is_over_limit || self.waiting >= limits.address_validation_threshold) {
            GateDecision::ValidateAddress
        } else if is_over_limit || self.waiting >= limits.handshakes_max - reserved {
            GateDecision::Full
        } else {
            GateDecision::Admit
        }
    }
}

/// Normalizes an address for accounting. An IPv6 /64 counts as one address, since it usually
/// belongs to one machine.
fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) if !v6.is_loopback() => {
            IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX)))
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn limits() -> Limits {
        Limits {
            handshakes_max: 16,
            address_validation_threshold: 6,
            handshakes_per_address: 3,
            ..Limits::default()
        }
    }

    #[test]
    fn slots_are_limited_per_address_and_reserved_for_peers() {
        let (gate, limits) = (HandshakeGate::default(), limits());
        let enter = |address: &str, proven| gate.enter(ip(address), proven, &limits);
        gate.add_known(ip("10.0.0.1"));
        for _ in 0..3 {
            assert_eq!(enter("10.0.0.9", false), GateDecision::Admit);
        }
        assert_eq!(
            enter("10.0.0.9", false),
            GateDecision::ValidateAddress,
            "perhaps it is not there at all"
        );
        assert_eq!(enter("10.0.0.9", true), GateDecision::Full);
        for last in 0..9 {
            assert_eq!(enter(&format!("10.0.1.{last}"), true), GateDecision::Admit);
        }
        assert_eq!(enter("10.0.2.1", false), GateDecision::ValidateAddress);
        assert_eq!(enter("10.0.2.1", true), GateDecision::Full, "a quarter is not for strangers");
        assert_eq!(enter("10.0.0.1", false), GateDecision::ValidateAddress);
        for _ in 0..4 {
            assert_eq!(enter("10.0.0.1", true), GateDecision::Admit);
        }
        assert_eq!(enter("10.0.0.1", true), GateDecision::Full);
        assert_eq!(gate.waiting(), 16);
        (0..4).for_each(|_| gate.leave(ip("10.0.0.1")));
        gate.leave(ip("10.0.0.9"));
        assert_eq!(enter("10.0.0.9", true), GateDecision::Admit);
        assert_eq!(enter("10.0.0.9", true), GateDecision::Full);
    }

    #[test]
    fn addresses_of_one_machine_share_a_limit() {
        let (gate, limits) = (HandshakeGate::default(), limits());
        let enter = |address: &str| gate.enter(ip(address), true, &limits);
        for address in ["2001:db8:0:1::1", "2001:db8:0:1:2::3", "2001:db8:0:1:f:f:f:f"] {
            assert_eq!(enter(address), GateDecision::Admit);
        }
        assert_eq!(enter("2001:db8:0:1::4"), GateDecision::Full);
        assert_eq!(enter("2001:db8:0:2::4"), GateDecision::Admit);
        for _ in 0..3 {
            assert_eq!(enter("::ffff:10.0.0.9"), GateDecision::Admit);
        }
        assert_eq!(enter("10.0.0.9"), GateDecision::Full);
        for _ in 0..5 {
            assert_eq!(enter("127.0.0.1"), GateDecision::Admit, "nodes of one machine");
        }
    }
}
