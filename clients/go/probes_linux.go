package rmb

import (
	"net"
	"syscall"
)

// limitProbes ends a connection after four unanswered keepalive probes, a second apart. Go has no API for it before 1.23.
func limitProbes(socket *net.TCPConn) {
	if raw, err := socket.SyscallConn(); err == nil {
		raw.Control(func(descriptor uintptr) {
			syscall.SetsockoptInt(int(descriptor), syscall.IPPROTO_TCP, syscall.TCP_KEEPINTVL, 1)
			syscall.SetsockoptInt(int(descriptor), syscall.IPPROTO_TCP, syscall.TCP_KEEPCNT, 4)
		})
	}
}
