package shell

import (
	"math"
	"net"
	"slices"
	"strconv"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// ReadRequired returns the value of the flag name, which must not be empty.
//
// Like the other Read functions, it returns no error. It records a wrong value in s, with s.Refuse
// or s.Invalid, and returns anyway. The command must check s.Err after it has read all its flags,
// and before it uses any result.
func ReadRequired(s *cmdline.Settings, name string) string {
	x := s.Find(name)
	if x.Value == "" {
		s.Refuse("--%s is missing", name)
	}
	return x.Value
}

// ReadHosts returns the host names and IP addresses, for a certificate, that the required flag name
// lists. An entry that can match no host, such as one with a port, is an error.
func ReadHosts(s *cmdline.Settings, name string) []string {
	x := s.Find(name)
	ReadRequired(s, name)
	list := s.Items(x)
	for _, h := range list {
		if net.ParseIP(h) == nil && strings.ContainsAny(h, ":/;") {
			s.Invalid(x, "%q is not a host name or IP address (no port, no URL)", h)
		}
	}
	return list
}

// ReadClusterName returns --cluster, which must be a valid name for a cluster.
func ReadClusterName(s *cmdline.Settings) string {
	x := s.Find("cluster")
	if err := pki.ValidateCluster(x.Value); err != nil {
		s.Invalid(x, "%v", err)
	}
	return x.Value
}

// ReadKeyspaceNames returns the first n arguments, which must be valid and distinct names of
// keyspaces.
func ReadKeyspaceNames(s *cmdline.Settings, n int) []string {
	for i, name := range s.Args[:n] {
		if err := catalog.CheckKeyspaceName(name); err != nil {
			s.Refuse("%w", err)
		} else if slices.Contains(s.Args[:i], name) {
			s.Refuse("keyspace %s is named twice", name)
		}
	}
	return s.Args[:n]
}

// ReadQuota returns --quota, or 0 if it is not given.
func ReadQuota(s *cmdline.Settings) int64 {
	if !s.Given("quota") {
		return 0
	}
	return s.Bytes("quota", declared.MinQuota, declared.MaxQuota)
}

// ReadNodeID returns the argument with the index arg, which must be a node id.
func ReadNodeID(s *cmdline.Settings, arg int) wire.NodeID {
	return wire.NodeID(s.Argument(arg, "node", 1, uint64(wire.MaxNodeID)))
}

// MaxCAFileBytes is how many bytes of a file with certificates a command reads at most.
const MaxCAFileBytes = 1 << 20

// ReadInitialCluster returns the nodes' addresses from --initial-cluster, whose value has the form
// "1=HOST:PORT,2=HOST:PORT". It returns nil if the flag is empty.
func ReadInitialCluster(s *cmdline.Settings) map[flotilla.NodeID]string {
	x := s.Find("initial-cluster")
	if x.Value == "" {
		return nil
	}

	list := map[flotilla.NodeID]string{}
	for _, part := range s.Items(x) {
		id, addr, ok := strings.Cut(part, "=")
		n, err := strconv.ParseUint(id, 10, 64)
		if !ok || err != nil || n == 0 || n > math.MaxInt64 {
			s.Invalid(x, "%q is not ID=HOST:PORT with an ID of 1 or more", part)
			continue
		}
		if err := cmdline.CheckAddress(addr); err != nil {
			s.Invalid(x, "node %d: %v", n, err)
		}
		if _, twice := list[flotilla.NodeID(n)]; twice {
			s.Invalid(x, "node %d is listed twice", n)
		}
		list[flotilla.NodeID(n)] = addr
	}
	return list
}
