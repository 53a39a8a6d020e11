package cmdline

import (
	"fmt"
	"net"
	"strconv"
	"strings"

	"flotilla/internal/util/textutil"
)

// Bytes returns a size like 64MiB, 256KiB/s or 4096 within [lo, hi].
func (s *Settings) Bytes(name string, lo, hi int64) int64 {
	x := s.Find(name)
	size := strings.TrimSuffix(x.Value, "/s")
	if err := textutil.CheckSizeUnit(size); err != nil {
		s.Invalid(x, "%q: %v", x.Value, err)
		return lo
	}
	v, ok := textutil.ParseSize(size)
	if !ok || v < lo || v > hi {
		s.Invalid(x, "%q is not a size from %s to %s (like %s)",
			x.Value, textutil.FormatSize(lo), textutil.FormatSize(hi), sizeExamples(lo, hi))
		return lo
	}
	return v
}

// sizeExamples returns some sizes within [lo, hi].
func sizeExamples(lo, hi int64) string {
	var examples []string
	for _, size := range []int64{256 << 10, 2e6, 64 << 20, 100e6} {
		if lo <= size && size <= hi {
			examples = append(examples, textutil.FormatSize(size))
		}
	}
	if len(examples) == 0 {
		return textutil.FormatSize(hi)
	}
	return strings.Join(examples, " or ")
}

// Address returns a setting of the form HOST:PORT, or "" if it is empty.
func (s *Settings) Address(name string) string {
	x := s.Find(name)
	if err := CheckAddress(x.Value); err != nil && x.Value != "" {
		s.Invalid(x, "%v", err)
	}
	return x.Value
}

// Addresses returns a list of HOST:PORT separated by commas.
func (s *Settings) Addresses(name string) []string {
	x := s.Find(name)
	list := s.Items(x)
	for _, a := range list {
		if err := CheckAddress(a); err != nil {
			s.Invalid(x, "%v", err)
		}
	}
	return list
}

// CheckAddress returns an error unless a has the form HOST:PORT. It looks no name up.
func CheckAddress(a string) error {
	if isUnixSocket(a) {
		return fmt.Errorf("%q is not HOST:PORT: Unix sockets are not supported, so use a port of 127.0.0.1", a)
	}
	if scheme, _, isURL := strings.Cut(a, "://"); isURL {
		return fmt.Errorf("%q is not HOST:PORT: leave out %s://", a, scheme)
	}
	host, port, err := net.SplitHostPort(a)
	if err != nil || strings.ContainsFunc(host, invisible) || strings.ContainsFunc(host, isSeparator) {
		return fmt.Errorf("%q is not HOST:PORT", a)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("%q: the port is not a number from 0 to 65535", a)
	}
	return nil
}

// isUnixSocket reports whether a is a path, or one of etcd's URLs for a Unix socket.
func isUnixSocket(a string) bool {
	return strings.HasPrefix(a, "/") || strings.HasPrefix(a, "unix:/") || strings.HasPrefix(a, "unixs:/")
}
