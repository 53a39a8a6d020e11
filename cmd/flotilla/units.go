package main

import (
	"fmt"
	"net"
	"strconv"
	"strings"
	"unicode"

	"flotilla/cmd/flotilla/internal/units"
)

// bytes returns a size like 64MiB, 256KiB/s or 4096 within [lo, hi].
func (s *settings) bytes(name string, lo, hi int64) int64 {
	x := s.find(name)
	v, ok := units.Size(strings.TrimSuffix(x.value, "/s"))
	if !ok || v < lo || v > hi {
		s.fault(x, "%q is not a size from %s to %s (like 256KiB, 64MiB or 100MB)", x.value, units.FormatSize(lo), units.FormatSize(hi))
		return lo
	}
	return v
}

// items returns the items of a list, which commas or white space separate. Separators alone are a fault: they are
// what is left of "$A,$B" if both are unset.
func (s *settings) items(x setting) []string {
	list := strings.FieldsFunc(x.value, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	if len(list) == 0 && x.value != "" {
		s.fault(x, "%q is an empty list", x.value)
	}
	return list
}

// address returns a setting of the form HOST:PORT, or "" if it is empty.
func (s *settings) address(name string) string {
	x := s.find(name)
	if err := checkAddress(x.value); err != nil && x.value != "" {
		s.fault(x, "%v", err)
	}
	return x.value
}

// addresses returns a list of HOST:PORT separated by commas.
func (s *settings) addresses(name string) []string {
	x := s.find(name)
	list := s.items(x)
	for _, a := range list {
		if err := checkAddress(a); err != nil {
			s.fault(x, "%v", err)
		}
	}
	return list
}

func checkAddress(a string) error {
	if scheme, _, isURL := strings.Cut(a, "://"); isURL {
		return fmt.Errorf("%q is not HOST:PORT: leave out %s://", a, scheme)
	}
	host, port, err := net.SplitHostPort(a)
	if err != nil || strings.ContainsFunc(host, invisible) || strings.ContainsFunc(host, unicode.IsSpace) {
		return fmt.Errorf("%q is not HOST:PORT", a)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("%q: the port is not a number from 0 to 65535", a)
	}
	return nil
}
