package steward

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/tenant/retention"
	"flotilla/raft/wire"
)

// These are the limits of the settings. Together with checkLength, they make sure that the text of
// all settings fits into one reply of the client protocol.
const (
	// maxReplication is the largest number of voters of a group. The same limit applies when a
	// cluster is bootstrapped. Larger quorums only add cost.
	maxReplication  = 9
	maxReadReplicas = 9
	maxMaintenance  = 8
	// minReplaceAfter keeps a pause or a restart from being mistaken for a dead node.
	// maxReplaceAfter is a year. Both apply to remove-after too.
	minReplaceAfter = 5 * time.Second
	maxReplaceAfter = 365 * 24 * time.Hour
)

// The words that settings use as values besides numbers and names.
const (
	wordNone    = "none"
	wordOff     = "off"
	wordOn      = "on"
	wordDefault = "default" // a keyspace inherits the cluster's value
	wordUnset   = "unset"   // each node uses the value of its own flags
)

// setting converts one stored setting to text and back.
//
// Operators read and write settings as pairs of a name and a text. The catalog stores them in a
// struct, the field Wishes of a group. The tables clusterSettings and keyspaceSettings map each
// name to its setting. To change one, Admin.set takes a copy of the group from the catalog, has the
// setting parse the text into that copy, and proposes the resulting Wishes to group 0.
//
// In both functions, v is the present catalog and g is that copy. g is either a keyspace, or group
// 0 (wire.MetadataGroup), whose Wishes are the settings of the whole cluster.
type setting struct {
	show func(v *catalog.View, g *catalog.Group) string
	// set parses value into g.Wishes. It returns an error if the value is invalid, or if the
	// present nodes cannot meet it.
	set func(v *catalog.View, g *catalog.Group, value string) error
}

var (
	clusterSettings = map[string]setting{
		"replication":   {showReplication, setReplication},
		"leader-zones":  {showLeaderZones, setLeaderZones},
		"replace-after": {showReplaceAfter, setReplaceAfter},
		"remove-after":  {showRemoveAfter, setRemoveAfter},
		"maintenance":   {showMaintenance, setMaintenance},
		"balance": boolSetting("balance", "load", "count", func(w *catalog.Wishes) *bool {
			return &w.CountOnly
		}),
		"compaction": {showCompaction, setCompaction},
		"detours": boolSetting("detours", wordOn, wordOff, func(w *catalog.Wishes) *bool {
			return &w.NoDetours
		}),
	}
	keyspaceSettings = map[string]setting{
		"replication":   {showReplication, setReplication},
		"leader-zones":  {showLeaderZones, setLeaderZones},
		"read-replicas": {showReadReplicas, setReadReplicas},
		"audit-writes": boolSetting("audit-writes", wordOff, wordOn, func(w *catalog.Wishes) *bool {
			return &w.AuditWrites
		}),
		"compaction": {showCompaction, setCompaction},
	}
)

// Settings returns the settings of the cluster by name, in the form that Set accepts. It sees every
// change that was acknowledged before the call.
func (a *Admin) Settings(ctx context.Context) (map[string]string, error) {
	if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
		return nil, err
	}
	return a.show(wire.MetadataGroup, clusterSettings), nil
}

// Set changes a setting of the cluster. Replicas and leaders move after it has returned. The names
// and values are:
//
//	replication    the voters of each data group, 1 to 9
//	leader-zones   up to four zones whose nodes are to lead, with commas between them, or none
//	replace-after  how long a node may be down before its replicas are rebuilt elsewhere,
//	               such as 15m, or off
//	remove-after   how long a dead member may hold nothing before it is removed, or off
//	maintenance    the ids of up to eight nodes that are not replaced however long they are down,
//	               or none
//	balance        load, to even out measured work and bytes too, or count
//	compaction     the history that keyspaces keep: a duration, a number of revisions,
//	               off for all, or unset for the nodes' flags
//	detours        on, to let a third node carry the traffic of two that have lost each other, or off
//
// A wrong name or value fails with CodeBadRequest. A value that the present nodes cannot meet fails
// with CodeConflict. Any change also fails with CodeConflict while a node may run version 0.2 or
// older. Once a change has succeeded, such nodes cannot take part in the cluster.
func (a *Admin) Set(ctx context.Context, name, value string) error {
	return a.set(ctx, wire.MetadataGroup, clusterSettings, name, value)
}

// KeyspaceSettings is like Settings, but returns the settings of one keyspace.
func (a *Admin) KeyspaceSettings(ctx context.Context, keyspace string) (map[string]string, error) {
	id, err := a.FindKeyspace(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	return a.show(id, keyspaceSettings), nil
}

// SetKeyspace is like Set, but changes a setting of one keyspace. The names and values are:
//
//	replication    as for Set, or default for the cluster's value
//	leader-zones   likewise
//	compaction     likewise
//	read-replicas  the replicas that serve reads and watches but never vote, 0 to 9
//	audit-writes   on, to record the keyspace's writes in the nodes' audit logs, or off
func (a *Admin) SetKeyspace(ctx context.Context, keyspace, name, value string) error {
	set := func(id wire.GroupID) error { return a.set(ctx, id, keyspaceSettings, name, value) }
	if err := a.changeByName(ctx, keyspace, set); err != nil {
		return err
	}
	// A restore that could not bring this setting back has listed it as missing in the catalog. The
	// operator has now supplied it, so take it off that list.
	return a.SettleMissing(ctx, keyspace, name)
}

func (a *Admin) show(id wire.GroupID, table map[string]setting) map[string]string {
	v, values := a.s.cfg.Meta.View(), map[string]string{}
	g, _ := v.FindGroup(id)
	for name, s := range table {
		values[name] = s.show(v, &g)
	}
	return values
}

// set changes the setting name of group id. It proposes only a value that is valid and changes
// something. A proposal may raise the cluster's upgrade level, which shuts out nodes of old
// versions.
func (a *Admin) set(ctx context.Context, id wire.GroupID, table map[string]setting, name, value string) error {
	s, found := table[name]
	if !found {
		return badRequest("%.40q is no setting here: there are %s",
			name, strings.Join(slices.Sorted(maps.Keys(table)), ", "))
	}

	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		g, _ := v.FindGroup(id)
		was, shown := g.Wishes, s.show(v, &g)
		if err := s.set(v, &g, strings.TrimSpace(value)); err != nil {
			return nil, err
		}
		// Propose nothing if the stored settings stay the same. While nodes of version 0.2 may
		// still take part (Upgraded is false), also skip a value that only spells out the default.
		// Storing it would shut those nodes out.
		if g.Wishes.Equal(was) || (!v.Upgraded && s.show(v, &g) == shown) {
			return nil, nil
		}
		if err := checkLength(v, &g, table); err != nil {
			return nil, err
		}
		// requireSetting fails if the cluster's upgrade level is too low for this setting.
		return catalog.SetWishes{ID: id, Was: was, Wishes: g.Wishes}, requireSetting(v, name)
	})
}

// checkLength refuses settings that are too long for a client to read back. That happens only if
// nearly every setting has its longest value.
func checkLength(v *catalog.View, g *catalog.Group, table map[string]setting) error {
	size := 0
	for name, s := range table {
		size += len(name + "=" + s.show(v, g) + "\n")
	}
	// A reply that has no room for these defaults leaves them out.
	if g.ID == wire.MetadataGroup && !g.Wishes.NoDetours {
		size -= len("detours=on\n")
	}
	if g.ID == wire.MetadataGroup && g.Wishes.RemoveAfter == 0 {
		size -= len("remove-after=off\n")
	}
	if size > maxText {
		return conflictError("all settings together would have %d bytes, and %d fit: list fewer leader zones, or fewer nodes in maintenance",
			size, maxText)
	}
	return nil
}

func conflictError(format string, args ...any) error {
	return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(format, args...)}
}

// eligibleNodes returns the nodes that may be given replicas.
func eligibleNodes(v *catalog.View) []catalog.Node {
	return slices.DeleteFunc(slices.Clone(v.Topology.Nodes), func(n catalog.Node) bool {
		return !v.Eligible(n)
	})
}

// emptyWord returns the word that stands for a setting without a value: "none" for the cluster, and
// "default" for a keyspace.
func emptyWord(g *catalog.Group) string {
	if g.ID == wire.MetadataGroup {
		return wordNone
	}
	return wordDefault
}

// splitList splits a list at commas and spaces, and returns its distinct items in sorted order.
func splitList(list string) []string {
	return slices.Compact(slices.Sorted(strings.FieldsFuncSeq(list, func(r rune) bool {
		return r == ',' || r == ' '
	})))
}

func showReplication(v *catalog.View, g *catalog.Group) string {
	if g.ID != wire.MetadataGroup && g.Wishes.Replication == 0 {
		return wordDefault
	}
	return strconv.FormatUint(v.ReplicationOf(g), 10)
}

func setReplication(v *catalog.View, g *catalog.Group, value string) error {
	if value == wordDefault && g.ID != wire.MetadataGroup {
		g.Wishes.Replication = 0
		return nil
	}
	n, err := strconv.ParseUint(value, 10, 64)
	if err != nil || n < 1 || n > maxReplication {
		return badRequest("replication %.40q: a number from 1 to %d", value, maxReplication)
	}
	// Only an increase needs enough nodes. Lowering the number is always allowed.
	if nodes := uint64(len(eligibleNodes(v))); n > v.ReplicationOf(g) && n+g.Wishes.ReadReplicas > nodes {
		return conflictError("that needs %d nodes that take replicas, and there are %d: let more join first",
			n+g.Wishes.ReadReplicas, nodes)
	}
	g.Wishes.Replication = n
	return nil
}

func showReadReplicas(_ *catalog.View, g *catalog.Group) string {
	return strconv.FormatUint(g.Wishes.ReadReplicas, 10)
}

func setReadReplicas(v *catalog.View, g *catalog.Group, value string) error {
	n, err := strconv.ParseUint(value, 10, 64)
	if err != nil || n > maxReadReplicas {
		return badRequest("read-replicas %.40q: a number from 0 to %d", value, maxReadReplicas)
	}
	need, nodes := n+v.ReplicationOf(g), uint64(len(eligibleNodes(v)))
	if n > g.Wishes.ReadReplicas && need > nodes {
		return conflictError("with its voters, that needs %d nodes that take replicas, and there are %d: let more join first",
			need, nodes)
	}
	g.Wishes.ReadReplicas = n
	return nil
}

func showLeaderZones(_ *catalog.View, g *catalog.Group) string {
	if len(g.Wishes.LeaderZones) == 0 {
		return emptyWord(g)
	}
	return strings.Join(g.Wishes.LeaderZones, ",")
}

func setLeaderZones(v *catalog.View, g *catalog.Group, value string) error {
	if value == emptyWord(g) {
		g.Wishes.LeaderZones = nil
		return nil
	}
	zones := splitList(value)
	if len(zones) == 0 || len(zones) > catalog.MaxLeaderZones || value == wordNone || value == wordDefault {
		return badRequest("leader-zones: 1 to %d zones, or %s", catalog.MaxLeaderZones, emptyWord(g))
	}
	for _, zone := range zones {
		if !slices.ContainsFunc(eligibleNodes(v), func(n catalog.Node) bool { return n.Zone == zone }) {
			return conflictError("no node that takes replicas is in zone %.80q: see flotilla member list", zone)
		}
	}
	g.Wishes.LeaderZones = zones
	return nil
}

func showReplaceAfter(v *catalog.View, g *catalog.Group) string {
	after := v.ReplaceAfter()
	// Prefer the value in g, which may have just been set and not be in v yet. 0 means that g
	// has none.
	if seconds := g.Wishes.ReplaceAfter; seconds != 0 {
		// catalog.Never, for off, becomes 0
		after = time.Duration(seconds%catalog.Never) * time.Second
	}
	return showPeriod(after)
}

// showPeriod returns the text of replace-after or remove-after. 0 stands for off.
func showPeriod(after time.Duration) string {
	if after == 0 {
		return wordOff
	}
	// Drop the trailing zero units, so that 15m0s reads 15m.
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(after.String())
}

// parsePeriod returns the seconds in a value of replace-after or remove-after, and 0 for off.
func parsePeriod(name, value string) (seconds uint64, _ error) {
	if value == wordOff {
		return 0, nil
	}
	after, err := time.ParseDuration(value)
	if err != nil || after < minReplaceAfter || after > maxReplaceAfter || after%time.Second != 0 {
		return 0, badRequest("%s %.40q: whole seconds from %v to %.0fh, such as 15m, or %s",
			name, value, minReplaceAfter, maxReplaceAfter.Hours(), wordOff)
	}
	return uint64(after / time.Second), nil
}

func setReplaceAfter(_ *catalog.View, g *catalog.Group, value string) error {
	seconds, err := parsePeriod("replace-after", value)
	if err == nil {
		g.Wishes.ReplaceAfter = cmp.Or(seconds, catalog.Never)
	}
	return err
}

func showRemoveAfter(_ *catalog.View, g *catalog.Group) string {
	return showPeriod(time.Duration(g.Wishes.RemoveAfter) * time.Second)
}

func setRemoveAfter(_ *catalog.View, g *catalog.Group, value string) error {
	seconds, err := parsePeriod("remove-after", value)
	if err == nil {
		g.Wishes.RemoveAfter = seconds
	}
	return err
}

func showMaintenance(_ *catalog.View, g *catalog.Group) string {
	if len(g.Wishes.Maintenance) == 0 {
		return wordNone
	}
	var ids []string
	for _, n := range g.Wishes.Maintenance {
		ids = append(ids, n.String())
	}
	return strings.Join(ids, ",")
}

func setMaintenance(v *catalog.View, g *catalog.Group, value string) error {
	g.Wishes.Maintenance = nil
	if value == wordNone {
		return nil
	}

	errInvalid := badRequest("maintenance %.80q: the ids of 1 to %d nodes, or %s", value, maxMaintenance, wordNone)
	var ids []wire.NodeID
	for _, item := range splitList(value) {
		// A node id has at most 63 bits.
		id, err := strconv.ParseUint(item, 10, 63)
		if err != nil {
			return errInvalid
		}
		if _, err := findNode(v, wire.NodeID(id)); err != nil {
			return err
		}
		ids = append(ids, wire.NodeID(id))
	}
	if len(ids) == 0 || len(ids) > maxMaintenance {
		return errInvalid
	}
	slices.Sort(ids)
	g.Wishes.Maintenance = slices.Compact(ids)
	return nil
}

func showCompaction(_ *catalog.View, g *catalog.Group) string {
	switch p, set := retention.Stored(g.Wishes); {
	case set:
		return p.String()
	case g.ID == wire.MetadataGroup:
		return wordUnset
	}
	return wordDefault
}

func setCompaction(_ *catalog.View, g *catalog.Group, value string) error {
	if retention.Inherits(value) {
		g.Wishes.HistorySeconds = 0
		g.Wishes.HistoryRevisions = 0
		return nil
	}
	p, err := retention.Parse(value)
	if err != nil {
		return badRequest("%v", err)
	}
	p.Store(&g.Wishes)
	return nil
}

// boolSetting returns the setting for a boolean field of Wishes. falseWord and trueWord are the
// words that users write for its two values. False is the default.
func boolSetting(name, falseWord, trueWord string, field func(*catalog.Wishes) *bool) setting {
	return setting{
		show: func(_ *catalog.View, g *catalog.Group) string {
			if *field(&g.Wishes) {
				return trueWord
			}
			return falseWord
		},
		set: func(_ *catalog.View, g *catalog.Group, value string) error {
			if value != falseWord && value != trueWord {
				return badRequest("%s %.40q: %s or %s", name, value, falseWord, trueWord)
			}
			*field(&g.Wishes) = value == trueWord
			return nil
		},
	}
}
