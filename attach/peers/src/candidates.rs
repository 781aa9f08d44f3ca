//! [`Candidates`]: the addresses at which a storage node may be.
//!
//! A reported address does not simply replace the known one. The report may be outdated, or this host may reach the node
//! only at the address that it was given. So both are tried in turn, and the certificate shows which is right.

use crate::address::Address;

pub(crate) struct Candidates {
    /// The address that has worked last, or the first one.
    known: Address,
    /// The last other address that was reported.
    reported: Option<Address>,
    /// That of the present attempt or connection.
    tried: Option<Address>,
}

impl Candidates {
    pub fn new(known: Address) -> Candidates {
        Candidates { known, reported: None, tried: None }
    }

    pub fn known(&self) -> &Address {
        &self.known
    }

    /// The address of the last attempt.
    pub fn tried(&self) -> &Address {
        self.tried.as_ref().unwrap_or(&self.known)
    }

    /// Returns whether the address is new.
    pub fn on_reported(&mut self, address: Address) -> bool {
        let is_new = address != self.known && self.reported.as_ref() != Some(&address);
        if is_new {
            self.reported = Some(address);
        }
        is_new
    }

    /// The last attempt has succeeded, so the next one begins with its address.
    pub fn on_connected(&mut self) {
        if let Some(address) = self.tried.take().filter(|address| *address != self.known) {
            self.reported.take_if(|reported| *reported == address);
            let former = std::mem::replace(&mut self.known, address);
            // A name or a path stays right when the node moves again.
            if !matches!(former, Address::Tcp(_)) {
                self.reported.get_or_insert(former);
            }
        }
    }

    /// The address for the next attempt.
    pub fn take_turn(&mut self) -> &Address {
        let has_tried_known = self.tried.as_ref() == Some(&self.known);
        let address = self.reported.as_ref().filter(|_| has_tried_known).unwrap_or(&self.known);
        self.tried.insert(address.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> Address {
        Address::Name(format!("node:{port}"))
    }

    #[test]
    fn a_reported_address_replaces_the_known_one_only_when_it_has_worked() {
        let mut candidates = Candidates::new(address(1));
        assert_eq!([2, 2, 1].map(|port| candidates.on_reported(address(port))), [true, false, false]);
        for ports in [&[1, 2, 1][..], &[1, 2], &[2, 1, 2]] {
            for port in ports {
                assert_eq!(*candidates.take_turn(), address(*port));
            }
            candidates.on_connected();
        }
        assert_eq!(*candidates.known(), address(2));
    }
}
