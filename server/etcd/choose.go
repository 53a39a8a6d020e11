package etcd

import (
	"context"
	"errors"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/catalog"
	"flotilla/quictransport/pki"
)

// choice is the keyspace that an authority has led to on one connection.
type choice struct {
	authority string
	keyspace  *keyspace
}

// choose returns the keyspace of the client's certificate, or else that of the host name that it dialled.
func (c *call) choose() (k *keyspace, err error) {
	s, rights := c.server, c.conn.rights
	name, orDefault := rights.Keyspace, false
	if last := c.conn.chosen.Load(); last != nil && last.authority == c.authority {
		if id, _ := s.host.View().Keyspace(last.keyspace.name); id == last.keyspace.id {
			return last.keyspace, nil
		}
		name = last.keyspace.name
	} else if rights.Scope != pki.ScopeKeyspace {
		name, orDefault = s.keyspaceIn(c.dialled())
	}
	if !rights.MayRead(name) {
		return nil, status.Error(codes.PermissionDenied, "flotilla: "+rights.Refusal("use a keyspace"))
	}
	if k, err = c.find(name); orDefault && status.Code(err) == codes.NotFound {
		k, err = c.find(DefaultKeyspace)
	}
	if err == nil {
		c.conn.chosen.Store(&choice{c.authority, k})
	}
	return k, err
}

// dialled returns the host name that selects the keyspace.
func (c *call) dialled() string {
	if c.server.cfg.Plain {
		return hostOf(c.authority)
	}
	return hostOf(c.conn.serverName)
}

// keyspaceIn returns the keyspace that a host name selects. A name that is spelled out in the node's certificate may be that of a
// load balancer, so it falls back to the default keyspace. No other name does, because it may be mistyped.
func (s *Server) keyspaceIn(host string) (name string, orDefault bool) {
	if isAddress(host) || host == "" || host == "localhost" || host == hostOf(s.advertised(s.host.NodeID()).Host) {
		return DefaultKeyspace, false
	}
	name, _, _ = strings.Cut(host, ".")
	listed := func(name string) bool {
		return slices.ContainsFunc(s.certifiedNames(), func(n string) bool { return strings.EqualFold(n, name) })
	}
	if listed(host) && listed("*."+host) { // the keyspaces are below this name
		return DefaultKeyspace, false
	}
	return name, listed(host)
}

// find returns the keyspace of this name, even if another node has only just created it.
func (c *call) find(name string) (*keyspace, error) {
	s := c.server
	if id, found := s.host.View().Keyspace(name); found {
		return s.keyspaceOf(name, id)
	}
	if catalog.CheckKeyspaceName(name) != nil {
		return nil, noSuchKeyspace(name)
	}
	lookups := &s.noKeyspace(c.conn.rights).requests
	if !lookups.take(1) {
		return nil, statusOf(&flotilla.Error{Code: flotilla.CodeOverloaded})
	}
	defer lookups.add(-1)
	if err := c.window.open(c.conn.account.Load()); err != nil {
		return nil, statusOf(err)
	}
	g, err := persist(c, s.cfg.requestTimeout(), func(ctx context.Context) (*flotilla.Group, error) { return s.host.Keyspace(ctx, name) })
	switch {
	case errors.Is(err, flotilla.ErrNoKeyspace):
		return nil, noSuchKeyspace(name)
	case err != nil:
		return nil, statusOf(err)
	}
	return s.keyspaceOf(name, g.ID())
}

// hostOf returns an authority's host, in lower case and without a final dot.
func hostOf(authority string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: authority}).Hostname(), "."))
}

func isAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}
