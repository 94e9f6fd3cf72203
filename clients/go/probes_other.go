//go:build !linux

package rmb

import "net"

// limitProbes leaves the number of keepalive probes to Go and the system.
func limitProbes(*net.TCPConn) {}
