package connect

import (
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/recovery/canvass"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Guard asks all nodes in reach, and returns the verdict of rule. A command calls it before it shows
// what it will give up. The client asks again by itself when it makes the change.
//
// The time does not count towards --timeout, because a canvass has its own limits.
func (c Connection) Guard(rule canvass.Rule) error {
	return canvass.Check(c.BaseCtx, c.Client, rule)
}

// IfConfigured is for a command that needs no cluster, but should ask one if it can. It returns a
// client for the endpoints that s names and for the addresses in more, which connects with its first
// request. It returns nil if there is no certificate or no address.
func IfConfigured(s *cmdline.Settings, more []string) (*client.Client, error) {
	endpoints, dir := s.Addresses("endpoints"), s.Text("tls-dir")
	if err := s.Err(); err != nil {
		return nil, err
	}
	if devEndpoints, devDir, err := findCluster(endpoints, dir); err == nil {
		endpoints, dir = devEndpoints, devDir
	}
	endpoints = append(endpoints, more...)
	if dir == "" || len(endpoints) == 0 {
		return nil, nil
	}

	credentials, err := pki.LoadClient(dir, "")
	if err != nil {
		return nil, nil // The settings may be left from the lost cluster.
	}
	tls := pki.NewSource(credentials).DialNode(pki.ClientProtocol, wire.NoNode)
	return client.Direct(client.Config{Endpoints: endpoints, TLS: tls})
}
