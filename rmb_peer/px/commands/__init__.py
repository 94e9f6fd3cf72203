"""The subcommands of `rmb-peer px`."""
