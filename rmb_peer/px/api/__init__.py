"""The local interfaces of a px member: pipes and a Unix socket."""
