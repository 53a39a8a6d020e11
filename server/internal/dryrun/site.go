package dryrun

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/level"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
)

// Site describes this cluster for a standby cluster that copies it: its keyspaces and settings, the
// CAs that it trusts, its revocations and its nodes' zones. port describes this node's etcd port,
// and is included as it is.
//
// The standby asks again and again, and usually nothing has changed. So each description carries a
// digest, and known is the digest of the description that the standby already has. Site first
// collects only what the digest needs. If the digest equals known, it returns the digest alone.
//
// Site fails without a quorum of group 0, because an outdated catalog could make the standby undo a
// revocation or a suspension.
func Site(ctx context.Context, host *flotilla.Host, port ops.Port, known []byte) (*ops.Site, error) {
	if err := inside.CatchUp(ctx, host, catalogsync.ModeOf(ctx)); err != nil {
		return nil, err
	}
	v := host.View()

	// Group 0 holds the settings and revocations of the whole cluster. HistoryHash is a number that
	// changes if the cluster is rebuilt or restored.
	group0, _ := v.FindGroup(wire.MetadataGroup)
	s := &ops.Site{Cluster: v.Identity.ClusterID, HistoryHash: v.HistoryHash(), Port: port}
	own := host.TLS().Current()
	for _, ca := range own.CAs {
		s.Issuers = append(s.Issuers, catalog.Issuer{Cluster: own.Name.Cluster, CA: catalog.Authority(ca.Raw)})
	}

	// Leave out the keyspaces that a restore keeps under a temporary name. Only those have an
	// Until, the time at which they are deleted.
	var all []ops.DescribedKeyspace
	for _, k := range v.Keyspaces() {
		if !v.StageOf(k.Group).IsSetAside() {
			all = append(all, ops.DescribedKeyspace{Name: k.Name, Group: k.Group})
		}
	}

	// Ask the replicas for each keyspace's size, quota and further facts (Tenant), which are not in
	// the catalog.
	sizes := askReplicas(ctx, host, all)
	// The digest covers s so far, the quotas, and the version of the topology, which rises with
	// every change of a group. It leaves out the sizes, which change all the time.
	digestInput := binary.BigEndian.AppendUint64(nil, v.Topology.Version)
	for _, k := range all {
		t := sizes[k.Group].Tenant
		t.ID = v.TenantOf(k.Group)
		s.Tenants = append(s.Tenants, t)
		digestInput = binary.AppendVarint(digestInput, sizes[k.Group].Quota)
	}

	digest := sha256.Sum256(append(digestInput, s.Encode()...))
	s.Digest = digest[:]
	if bytes.Equal(s.Digest, known) {
		return &ops.Site{Digest: known}, nil
	}

	// This package describes keyspaces as they would be after some declared changes. Here the
	// catalog is the same before and after, and nothing is declared, so each keyspace is described
	// as it is.
	r := dryRun{admin: inside.Admin(host), now: v, after: v}
	for i, k := range all {
		all[i] = r.describeKeyspace(ops.DeclaredKeyspace{Name: k.Name})
		all[i].Settings = slices.DeleteFunc(all[i].Settings, isLeftOutOfSite)
		all[i].Quota = sizes[k.Group].Quota
		all[i].Size = sizes[k.Group].Bytes
	}

	s.Description = ops.Description{
		Level:     v.Level(),
		Settings:  settingsOf(v, &group0),
		Keyspaces: all,
	}
	// The list of revocations also has entries that revoke nothing, in which package certauth
	// stores data of its own. Leave those out. Bindings say which keyspace each CA's clients reach
	// by default. Former are the names of deleted keyspaces, and RevokedNames are the keyspace
	// names whose certificates are revoked.
	s.Revocations = slices.DeleteFunc(slices.Clone(group0.Access.Revoked), certauth.IsRecord)
	s.Bindings = certauth.Bindings(v)
	s.Former = group0.Access.Former
	s.RevokedNames = group0.Access.RevokedNames
	for _, n := range v.Topology.Nodes {
		if v.Eligible(n) {
			s.Nodes++
			s.Zones = append(s.Zones, n.Zone)
		}
	}
	return s, nil
}

// isLeftOutOfSite reports whether a keyspace's setting has its default, and is one of those that a
// standby is told of only if an operator has set them. A standby warns of each setting that it does
// not know, and takes a limit on requests that it is told of for the keyspace's own. One that knows
// the setting infers the default from the source's level.
func isLeftOutOfSite(shown ops.Setting) bool {
	s := settings.Keyspace.Find(shown.Name)
	firstLeftOut, _ := level.OfSetting("write-rate")
	return s.Level() >= firstLeftOut && shown.Value == s.Default()
}
