package catalog

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// GroupSettings holds the settings that an operator can change at run time
// (internal/host/steward/DESIGN.md#zones-and-dead-nodes). Most of them control the placement of
// replicas. The settings of group 0 apply to the whole cluster. A keyspace can have
// settings of its own, which override the cluster's. A field that is zero counts as not set.
//
// The tags max, binary and record control the stored encoding; see package record.
type GroupSettings struct {
	// Replication is the number of voters that a data group, which is any group but group 0, is
	// to have.
	Replication uint64 `max:"members"`
	// LeaderZones are the zones whose nodes are preferred as leaders, sorted. A zone is a rack or
	// an availability zone.
	LeaderZones []string `max:"zones" binary:"zone"`
	// ReadReplicas is the number of learners, which do not vote, that a keyspace is to have.
	ReadReplicas uint64 `max:"members"`
	// ReplaceAfter is the number of seconds for which a node may be down before its replicas are
	// rebuilt elsewhere, or Never. It can be set only for the whole cluster.
	ReplaceAfter uint64 `max:"seconds"`
	// Maintenance lists the nodes that are not replaced however long they are down, sorted. It can
	// be set only for the whole cluster.
	Maintenance []wire.NodeID
	// CountOnly makes placement balance only the numbers of replicas and leaders, and not move any
	// because of measured load or size. It can be set only for the whole cluster.
	CountOnly bool `record:",optional"`
	// AuditWrites makes the nodes record a keyspace's writes in their audit logs. It can be set
	// only for a keyspace.
	AuditWrites bool `record:",optional"`
	// HistorySeconds is the age in seconds beyond which a keyspace's history is compacted,
	// or Never.
	HistorySeconds uint64 `max:"seconds" record:",optional"`
	// HistoryRevisions is the number of earlier revisions that a keyspace keeps. It must not be set
	// together with HistorySeconds.
	HistoryRevisions uint64 `max:"number" record:",optional"`
	// NoDetours keeps the nodes from carrying each other's datagrams around a broken path. It can
	// be set only for the whole cluster.
	NoDetours bool `record:",optional"`
	// RemoveAfter is the number of seconds for which a dead member may hold nothing before it is
	// removed from the cluster, or 0 for never. It can be set only for the whole cluster.
	RemoveAfter uint64 `max:"seconds" record:",optional"`
	// WriteRate is the number of bytes a second that the clients of a keyspace may write, at all
	// nodes together, or Never for no limit.
	WriteRate uint64 `max:"number" record:",optional"`
	// MaxTxnOps is the most operations that a transaction may have. It can be set only for a
	// keyspace, and overrides the limit of each node.
	MaxTxnOps uint64 `max:"number" record:",optional"`
	// MaxRequestBytes is the size of the largest request. It can be set only for a keyspace, and
	// overrides the limit of each node.
	MaxRequestBytes uint64 `max:"number" record:",optional"`
}

const (
	// Never is a special value of a setting. As GroupSettings.ReplaceAfter, it means that no node
	// is ever replaced. As GroupSettings.HistorySeconds, it means that all history is kept. As
	// GroupSettings.WriteRate, it means that no write is slowed, whatever rate the cluster has.
	Never = 1<<32 - 1
	// defaultReplaceAfter is the default of ReplaceAfter. It is long enough for a reboot, and for a
	// slow start after it.
	defaultReplaceAfter = 15 * time.Minute
)

// IsZero reports whether no field of w is set.
func (w GroupSettings) IsZero() bool { return w.Equal(GroupSettings{}) }

// Equal reports whether w and o have the same settings.
func (w GroupSettings) Equal(o GroupSettings) bool {
	return w.Replication == o.Replication &&
		w.ReadReplicas == o.ReadReplicas &&
		w.ReplaceAfter == o.ReplaceAfter &&
		w.CountOnly == o.CountOnly &&
		equalLists(w.LeaderZones, o.LeaderZones) &&
		equalLists(w.Maintenance, o.Maintenance) &&
		w.AuditWrites == o.AuditWrites &&
		w.HistorySeconds == o.HistorySeconds &&
		w.HistoryRevisions == o.HistoryRevisions &&
		w.NoDetours == o.NoDetours &&
		w.RemoveAfter == o.RemoveAfter &&
		w.WriteRate == o.WriteRate &&
		w.MaxTxnOps == o.MaxTxnOps &&
		w.MaxRequestBytes == o.MaxRequestBytes
}

// ClusterSettings returns the settings for the whole cluster.
func (s *View) ClusterSettings() GroupSettings {
	if i, found := s.searchGroup(wire.MetadataGroup); found {
		return s.Groups[i].Settings
	}
	return GroupSettings{}
}

// AuditsWrites reports whether group id is a keyspace whose writes go into the audit log.
func (s *View) AuditsWrites(id wire.GroupID) bool {
	i, found := s.searchGroup(id)
	return found && s.Groups[i].Settings.AuditWrites
}

// WriteRateOf returns how many bytes a second the clients of keyspace id may write, or 0 for no
// limit. That is the keyspace's own setting, or else the cluster's.
func (s *View) WriteRateOf(id wire.GroupID) uint64 {
	for _, holder := range [...]wire.GroupID{id, wire.MetadataGroup} {
		i, found := s.searchGroup(holder)
		if !found {
			continue
		}
		if rate := s.Groups[i].Settings.WriteRate; rate == Never {
			return 0
		} else if rate > 0 {
			return rate
		}
	}
	return 0
}

// RequestLimitsOf returns the limits that keyspace id has on the size of a request and on the
// operations of a transaction. Each is 0 if the keyspace has none of its own.
func (s *View) RequestLimitsOf(id wire.GroupID) (bytes, txnOps uint64) {
	i, found := s.searchGroup(id)
	if !found {
		return 0, 0
	}
	return s.Groups[i].Settings.MaxRequestBytes, s.Groups[i].Settings.MaxTxnOps
}

// Replication returns how many voters a data group is to have unless it has a setting of its own.
// That is the cluster's setting, or else the number with which the cluster was bootstrapped.
func (s *View) Replication() uint64 {
	return cmp.Or(s.ClusterSettings().Replication, s.Settings.Replication)
}

// ReplicationOf returns how many voters the data group g is to have.
func (s *View) ReplicationOf(g *Group) uint64 {
	return cmp.Or(g.Settings.Replication, s.Replication())
}

// ReplaceAfter returns how long a node may be down before its replicas are rebuilt elsewhere, or 0
// for never. The default is defaultReplaceAfter. But if version 0.2 or older has bootstrapped the
// cluster, the default is never, because the operators of such a cluster do not expect nodes to be
// replaced automatically.
func (s *View) ReplaceAfter() time.Duration {
	switch seconds := s.ClusterSettings().ReplaceAfter; {
	case seconds == Never:
		return 0
	case seconds > 0:
		return time.Duration(seconds) * time.Second
	case s.bootstrappedUpgraded():
		return defaultReplaceAfter
	}
	return 0
}

var zoneName = regexp.MustCompile(`^[A-Za-z0-9]([-_.A-Za-z0-9]*[A-Za-z0-9])?$`)

// CheckZone returns an error unless zone is a valid name of a zone. The rule is the same as for the
// value of a Kubernetes label. "none" and "default" are reserved, because in a setting they stand
// for an empty list of zones.
func CheckZone(zone string) error {
	if len(zone) > maxName || !zoneName.MatchString(zone) || zone == "none" || zone == "default" {
		return fmt.Errorf("zone %.80q: up to %d letters, digits, '-', '_' and '.', with a letter or digit at either end, and neither none nor default",
			zone, maxName)
	}
	return nil
}

// SetGroupSettings is the command that replaces the settings of group 0, a keyspace or a named
// group. Was has the settings that the proposer saw. If they have changed since, the outcome is
// RefusedVersion.
type SetGroupSettings struct {
	ID            wire.GroupID
	Was, Settings GroupSettings
}

// SetZone is the command that sets the zone of a node. An empty Zone means that the node is in
// no zone.
type SetZone struct {
	ID   wire.NodeID
	Zone string `max:"name"`
}

// Append implements Change.
func (c SetGroupSettings) Append(dst []byte) []byte {
	return appendChange(dst, kindSetGroupSettings, &c)
}

// Append implements Change.
func (c SetZone) Append(dst []byte) []byte { return appendChange(dst, kindSetZone, &c) }

func (c SetGroupSettings) apply(s *pendingView, _ wire.Term) Result {
	g, found := s.FindGroup(c.ID)
	was := g.Settings
	g.Settings = c.Settings
	switch {
	case !found || g.Deleted:
		return Result{RefusedUnknown, uint64(c.ID)}
	case was.Equal(c.Settings):
		return Result{Unchanged, s.Topology.Version}
	case !was.Equal(c.Was):
		return Result{RefusedVersion, s.Topology.Version}
	case s.validGroupSettings(&g) != nil:
		return Result{RefusedInvalid, uint64(c.ID)}
	}

	// If the read replicas are turned off, remove them here. Once the setting is 0, placement would
	// take them for learners that an operator has placed by hand, and would keep them.
	if was.ReadReplicas > 0 && c.Settings.ReadReplicas == 0 {
		g.Learners = nil
	}
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

func (c SetZone) apply(s *pendingView, _ wire.Term) Result {
	n, found := s.Topology.Find(c.ID)
	was := n.Zone
	n.Zone = c.Zone
	switch {
	case !found:
		return Result{RefusedUnknown, uint64(c.ID)}
	case n.State == NodeRemoved:
		return Result{RefusedRemoved, uint64(c.ID)}
	case was == c.Zone:
		return Result{Unchanged, s.Topology.Version}
	case s.validZone(n) != nil:
		return Result{RefusedInvalid, uint64(c.ID)}
	}
	s.Topology.put(n)
	return Result{Done, s.Topology.Version}
}

// validZonesAndSettings checks the zones of all nodes and the settings of all groups.
func validZonesAndSettings(s *View) error {
	for _, n := range s.Topology.Nodes {
		if err := s.validZone(n); err != nil {
			return err
		}
	}
	for i := range s.Groups {
		if err := s.validGroupSettings(&s.Groups[i]); err != nil {
			return err
		}
	}
	return nil
}

// validZone checks the zone of n. A node may have one only from upgrade level 3 on (s.Upgraded).
func (s *View) validZone(n Node) error {
	switch {
	case n.Zone == "":
		return nil
	case !s.Upgraded:
		return fmt.Errorf("node %d has a zone in a cluster that is not upgraded", n.ID)
	}
	return CheckZone(n.Zone)
}

// validGroupSettings checks g.Settings. Group 0 and keyspaces (the groups with a Name) have
// settings, from upgrade level 3 on (s.Upgraded). Some settings apply only to group 0, and some
// only to keyspaces. A named group may have its own replication, and no other group has any
// setting.
func (s *View) validGroupSettings(g *Group) error {
	w, clusterWide := &g.Settings, g.ID == wire.MetadataGroup
	switch {
	case w.IsZero(), g.PlainName != "" && w.Equal(GroupSettings{Replication: w.Replication}):
		return nil
	case !s.Upgraded || (!clusterWide && g.Name == ""):
		return fmt.Errorf("group %d has settings, but is neither group 0 nor a keyspace of an upgraded cluster", g.ID)
	case clusterWide && w.hasKeyspaceOnly(), !clusterWide && w.hasClusterOnly():
		return fmt.Errorf("group %d has a setting that does not apply to it", g.ID)
	case w.HistorySeconds > 0 && w.HistoryRevisions > 0:
		return fmt.Errorf("group %d is to be compacted both by age and by revisions", g.ID)
	case !slices.IsSorted(w.LeaderZones) ||
		slices.ContainsFunc(w.LeaderZones, func(zone string) bool {
			return CheckZone(zone) != nil
		}):
		return fmt.Errorf("group %d: its leader zones are out of order, or have invalid names", g.ID)
	}
	return nil
}

// hasKeyspaceOnly reports whether w has a setting that applies only to a keyspace.
func (w GroupSettings) hasKeyspaceOnly() bool {
	return w.ReadReplicas > 0 || w.AuditWrites || w.MaxTxnOps > 0 || w.MaxRequestBytes > 0
}

// hasClusterOnly reports whether w has a setting that applies only to the whole cluster.
func (w GroupSettings) hasClusterOnly() bool {
	return w.ReplaceAfter > 0 || len(w.Maintenance) > 0 || w.CountOnly || w.NoDetours || w.RemoveAfter > 0
}
