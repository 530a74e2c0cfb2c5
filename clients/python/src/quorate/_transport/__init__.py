"""What both clients know about requests, without any network I/O: settings and retry rules."""
