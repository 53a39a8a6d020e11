package main

import (
	"context"
	"slices"

	"flotilla/integration/released"
)

// keyspaceRow is a line of `keyspace list`.
type keyspaceRow struct {
	Name  string
	Group uint64
}

// state asks the released program for all that it has stored.
func (l *load) state() released.State {
	s := released.State{Keyspaces: map[string]released.Keyspace{}, Former: slices.Clone(l.former)}
	type item struct {
		Key, Value      string
		Revision, Group uint64
	}
	for _, it := range rows[item](l.cluster, "kv", "scan", "") {
		s.KV = append(s.KV, released.KVLine(it.Key, it.Value, it.Revision, it.Group))
	}
	for name := range l.groups {
		s.Keyspaces[name] = l.keyspace(name)
	}
	for _, c := range l.clients {
		c.Admitted = get(l.port().Admits(context.Background(), c))
		s.Clients = append(s.Clients, c)
	}
	if *release >= withTenants {
		s.Settings = rows[map[string]string](l.cluster, "cluster", "get")[0]
		for _, r := range rows[struct{ Which string }](l.cluster, "cert", "revoked") {
			s.Revoked = append(s.Revoked, r.Which)
		}
	}
	return s
}

func (l *load) keyspace(name string) released.Keyspace {
	k := released.Keyspace{Content: l.read(name), ResumedInPlace: name == l.resumed && *release < withTenures}
	if *release < withTenants {
		return k
	}
	access := rows[struct {
		Open    bool
		Trusted []struct{ Subject string }
	}](l.cluster, "keyspace", "access", name)[0]
	k.Open = access.Open
	for _, ca := range access.Trusted {
		k.Trusted = append(k.Trusted, ca.Subject)
	}
	k.Settings = rows[map[string]string](l.cluster, "keyspace", "get", name)[0]
	return k
}

// read returns the content of a keyspace, once that serves.
func (l *load) read(name string) (c released.Content) {
	until(func(ctx context.Context) (err error) {
		c, err = l.port().Read(ctx, name, *release >= withTenants)
		return err
	})
	return c
}
