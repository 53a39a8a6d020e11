package shell

import (
	"net"
	"strconv"
)

// Loopback returns the address of a port on 127.0.0.1.
func Loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// IsLoopback reports whether the host of addr is localhost or a loopback address.
func IsLoopback(addr string) bool {
	host := DialableHost(addr)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// DialableHost returns the host of addr, or "" for a wildcard.
func DialableHost(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	if net.ParseIP(host).IsUnspecified() {
		return ""
	}
	return host
}
