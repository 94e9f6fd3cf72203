"""The implementation of `rmb-peer serve`, which runs a program for each request."""
