package config

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/url"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/quictransport/framing"
)

// This file derives from a Config what several parts of the host need.

// KindOf returns the kind of machine with that name. The empty name stands for the default kind,
// which Config.NewMachine and Config.Vet describe. The result for one of the DiskKinds has no New.
func (c *Config) KindOf(name string) (Kind, error) {
	if k, isOnDisk := c.DiskKinds[name]; isOnDisk && (name != "" || k.Vet != nil) {
		return Kind{Vet: k.Vet}, nil
	}
	if name == "" {
		return Kind{New: c.NewMachine, Vet: c.Vet}, nil
	}
	k, known := c.Kinds[name]
	if !known {
		return k, fmt.Errorf("this program has no state machine of kind %q: add it to Config.Kinds or DiskKinds", name)
	}
	return k, nil
}

// OwnKinds returns the names in Kinds and DiskKinds, sorted. It leaves out the default kind and
// that of keyspaces.
func (c *Config) OwnKinds() []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(c.Kinds)), maps.Keys(c.DiskKinds))
	slices.Sort(names)
	return slices.DeleteFunc(names, func(name string) bool { return name == "" || c.IsKeyspace(name) })
}

// HasOnlyNewMachine reports whether NewMachine or OpenMachine makes the machines of all groups.
func (c *Config) HasOnlyNewMachine() bool { return len(c.Kinds) == 0 && len(c.DiskKinds) == 0 }

// IsKeyspace reports whether the groups of that kind are keyspaces.
func (c *Config) IsKeyspace(kind string) bool {
	return c.Keyspaces != nil && kind == catalog.KeyspaceKind
}

// hasVet reports whether the program validates the commands of any of its own machines.
func (c *Config) hasVet() bool {
	return slices.ContainsFunc(append(c.OwnKinds(), ""), func(name string) bool {
		k, _ := c.KindOf(name)
		return k.Vet != nil
	})
}

// MarkedVersion returns the version with which the node joins and registers.
func (c *Config) MarkedVersion() string {
	return catalog.MarkVersion(level.MarkMachine(c.Version, c.MachineVersion))
}

// Profile returns what this node tells each peer about its program when they connect. top is the
// highest upgrade level that the program knows. The level of the cluster says which features all
// nodes may use.
func (c *Config) Profile(top level.Level) framing.Profile {
	return framing.Profile{
		Keyspaces: c.Keyspaces != nil,
		EtcdAddr:  c.EtcdAddr,
		Upgraded:  true,
		Level:     uint8(top),
		Machine:   c.MachineVersion,
	}
}

// Hosts returns the host names and IP addresses in the node's addresses, to be listed in its
// certificate. Other nodes do not check that list, but clients of HTTPS and of etcd do.
func (c *Config) Hosts() (hosts []string) {
	addrs := []string{c.Advertise, c.InitialCluster[c.NodeID], c.Listen, c.HTTPAddr}
	if etcd, err := url.Parse(c.EtcdAddr); err == nil {
		addrs = append(addrs, etcd.Host)
	}
	for _, addr := range addrs {
		host, _, _ := net.SplitHostPort(addr)
		if host != "" && !net.ParseIP(host).IsUnspecified() && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// KeyspaceDir is the directory below Config.Dir in which the machines of keyspaces keep their
// files. If a node must join its cluster again with an empty data directory, Open sets this
// directory aside together with the logs.
const KeyspaceDir = "keyspaces"

// KeyspaceDirs returns a list with the path of KeyspaceDir. It is empty if the program has no
// keyspaces, because a directory of that name may then be the program's own.
func (c *Config) KeyspaceDirs() []string {
	if c.Keyspaces == nil {
		return nil
	}
	return []string{filepath.Join(c.Dir, KeyspaceDir)}
}

// ElectionTicks returns the election timeout as a number of heartbeat intervals (ticks).
func (c *Config) ElectionTicks() int { return int(c.ElectionTimeout / c.Heartbeat) }

// CertificateDir returns the directory of the node's certificate, unless that comes from TLS or
// CADir.
func (c *Config) CertificateDir() string { return cmp.Or(c.TLSDir, filepath.Join(c.Dir, "tls")) }
