"""A shop checkout on Quorate. See docs/tutorials/shop.md."""
