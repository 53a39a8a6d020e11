package etcd

import (
	"net"
	"regexp"
	"slices"
	"strings"
)

// A certificate does not say which of its names belong to single nodes. It may also list a load
// balancer, short forms of a name, or machines that still run the old etcd, and a client that has
// dialled a load balancer must not be sent to those. A node does not look the names up, because its
// DNS need not be the client's. This file judges them by their spelling.

// serial matches what tells the names of a series apart: a number as in etcd-1, or a letter as in
// etcd-a and zone-1a.
var serial = regexp.MustCompile(`[0-9]+[a-z]?\b|[0-9]+|-[a-z]\b`)

// siblingsOf returns those of names that stand for other nodes as host stands for one. They differ
// from host only in their serials. A series that is longer than the cluster may span several, and a
// mere pair may be two sites, so neither counts. Names without serials count if they differ in one
// label, and there is exactly one for each of the nodes.
func siblingsOf(host string, names []string, nodes int) []string {
	var series, alike []string
	for _, name := range names {
		if withoutSerials(name) == withoutSerials(host) {
			series = append(series, name)
		} else if differInOneLabel(name, host) && isNumbered(name) == isNumbered(host) {
			alike = append(alike, name)
		}
	}
	if len(series) == 0 && len(alike) == nodes-1 {
		return alike
	}
	if len(series) >= nodes || len(series) < min(2, nodes-1) {
		return nil
	}
	return series
}

// inSeriesOfDomain reports whether two names differ only in the serials of their first labels.
func inSeriesOfDomain(a, b string) bool {
	labelA, domainA, _ := strings.Cut(a, ".")
	labelB, domainB, _ := strings.Cut(b, ".")
	return domainA == domainB && withoutSerials(labelA) == withoutSerials(labelB)
}

// inOtherDomain reports whether the domains of two names differ in more than their serials.
func inOtherDomain(a, b string) bool {
	_, domainA, _ := strings.Cut(a, ".")
	_, domainB, _ := strings.Cut(b, ".")
	return withoutSerials(domainA) != withoutSerials(domainB)
}

func withoutSerials(name string) string { return serial.ReplaceAllString(name, "#") }

// numbered matches a name whose first label ends in a serial.
var numbered = regexp.MustCompile(`^[^.]*([0-9]|-[a-z])(\.|$)`)

func isNumbered(name string) bool { return numbered.MatchString(name) }

// serialInLabel matches a name in whose first label some word ends in a serial, as in etcd1-prod
// but not in k8s-etcd. That is enough for a warning, but not for choosing a URL.
var serialInLabel = regexp.MustCompile(`^[^.]*([0-9]|-[a-z])\b`)

func hasSerial(name string) bool { return serialInLabel.MatchString(name) }

// seriesLength counts host, and those of others that differ from it only in their serials.
func seriesLength(host string, others []string) int {
	length := 1
	for _, name := range others {
		if withoutSerials(name) == withoutSerials(host) {
			length++
		}
	}
	return length
}

// countAddressesLike counts the listed addresses that may stand for nodes if address does. Most
// certificates list loopback addresses, so those count only for another loopback address.
func countAddressesLike(address string, listed []net.IP) (count int) {
	isLoopback := net.ParseIP(address).IsLoopback()
	for _, ip := range listed {
		if ip.IsLoopback() == isLoopback {
			count++
		}
	}
	return count
}

// hasUnnumberedPeers reports whether names may have those of other nodes, although host has no
// serial. Beside numbered names, such a host is the one for all nodes. A name with the same first
// label is mostly another form of host, as etcd.prod.svc is of etcd. Nor is host's domain a peer.
func hasUnnumberedPeers(host string, names []string) bool {
	return !slices.ContainsFunc(names, hasSerial) && slices.ContainsFunc(names, func(name string) bool {
		return firstLabel(name) != firstLabel(host) && !strings.HasSuffix(host, "."+name)
	})
}

func differInOneLabel(a, b string) bool {
	as, bs := strings.Split(a, "."), strings.Split(b, ".")
	if len(as) != len(bs) {
		return false
	}
	differences := 0
	for i := range as {
		if as[i] != bs[i] {
			differences++
		}
	}
	return differences == 1
}

func firstLabel(host string) string {
	label, _, _ := strings.Cut(host, ".")
	return label
}
