package shell

import (
	"net"
	"strconv"
)

func Loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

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
