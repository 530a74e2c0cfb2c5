//! The node's side of the peer network: where the peers are ([`address_book`]), the connections to
//! them ([`peers`]), and which of them may connect ([`identity`]).

pub(crate) mod address_book;
pub(crate) mod identity;
pub(crate) mod peers;
