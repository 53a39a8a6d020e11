package settings

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

// These are the limits of the settings. Together with CheckLength, they make sure that the text of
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

func badRequest(format string, args ...any) error {
	return &wire.Error{Code: wire.CodeBadRequest, Detail: fmt.Sprintf(format, args...)}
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
	if g.ID != wire.MetadataGroup && g.Settings.Replication == 0 {
		return wordDefault
	}
	return strconv.FormatUint(v.ReplicationOf(g), 10)
}

func setReplication(v *catalog.View, g *catalog.Group, value string) error {
	if value == wordDefault && g.ID != wire.MetadataGroup {
		g.Settings.Replication = 0
		return nil
	}
	n, err := strconv.ParseUint(value, 10, 64)
	if err != nil || n < 1 || n > maxReplication {
		return badRequest("replication %.40q: a number from 1 to %d", value, maxReplication)
	}
	// Only an increase needs enough nodes. Lowering the number is always allowed.
	if nodes := uint64(len(eligibleNodes(v))); n > v.ReplicationOf(g) && n+g.Settings.ReadReplicas > nodes {
		return conflictError("that needs %d nodes that take replicas, and there are %d: let more join first",
			n+g.Settings.ReadReplicas, nodes)
	}
	g.Settings.Replication = n
	return nil
}

func showReadReplicas(_ *catalog.View, g *catalog.Group) string {
	return strconv.FormatUint(g.Settings.ReadReplicas, 10)
}

func setReadReplicas(v *catalog.View, g *catalog.Group, value string) error {
	n, err := strconv.ParseUint(value, 10, 64)
	if err != nil || n > maxReadReplicas {
		return badRequest("read-replicas %.40q: a number from 0 to %d", value, maxReadReplicas)
	}
	need, nodes := n+v.ReplicationOf(g), uint64(len(eligibleNodes(v)))
	if n > g.Settings.ReadReplicas && need > nodes {
		return conflictError("with its voters, that needs %d nodes that take replicas, and there are %d: let more join first",
			need, nodes)
	}
	g.Settings.ReadReplicas = n
	return nil
}

func showLeaderZones(_ *catalog.View, g *catalog.Group) string {
	if len(g.Settings.LeaderZones) == 0 {
		return emptyWord(g)
	}
	return strings.Join(g.Settings.LeaderZones, ",")
}

func setLeaderZones(v *catalog.View, g *catalog.Group, value string) error {
	if value == emptyWord(g) {
		g.Settings.LeaderZones = nil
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
	g.Settings.LeaderZones = zones
	return nil
}

func showReplaceAfter(v *catalog.View, g *catalog.Group) string {
	after := v.ReplaceAfter()
	// Prefer the value in g, which may have just been set and not be in v yet. 0 means that g
	// has none.
	if seconds := g.Settings.ReplaceAfter; seconds != 0 {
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
	if err := textutil.CheckDurationUnit(value); err != nil {
		return 0, badRequest("%s %.40q: %v", name, value, err)
	}
	after, ok := textutil.ParseDuration(value)
	if !ok || after < minReplaceAfter || after > maxReplaceAfter || after%time.Second != 0 {
		return 0, badRequest("%s %.40q: whole seconds from %v to %.0fh, such as 15m, or %s",
			name, value, minReplaceAfter, maxReplaceAfter.Hours(), wordOff)
	}
	return uint64(after / time.Second), nil
}

func setReplaceAfter(_ *catalog.View, g *catalog.Group, value string) error {
	seconds, err := parsePeriod("replace-after", value)
	if err == nil {
		g.Settings.ReplaceAfter = cmp.Or(seconds, catalog.Never)
	}
	return err
}

func showRemoveAfter(_ *catalog.View, g *catalog.Group) string {
	return showPeriod(time.Duration(g.Settings.RemoveAfter) * time.Second)
}

func setRemoveAfter(_ *catalog.View, g *catalog.Group, value string) error {
	seconds, err := parsePeriod("remove-after", value)
	if err == nil {
		g.Settings.RemoveAfter = seconds
	}
	return err
}

func showMaintenance(_ *catalog.View, g *catalog.Group) string {
	if len(g.Settings.Maintenance) == 0 {
		return wordNone
	}
	var ids []string
	for _, n := range g.Settings.Maintenance {
		ids = append(ids, n.String())
	}
	return strings.Join(ids, ",")
}

func setMaintenance(v *catalog.View, g *catalog.Group, value string) error {
	g.Settings.Maintenance = nil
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
		if _, found := v.Topology.Find(wire.NodeID(id)); !found {
			return conflictError("the cluster has no node %d", id)
		}
		ids = append(ids, wire.NodeID(id))
	}
	if len(ids) == 0 || len(ids) > maxMaintenance {
		return errInvalid
	}
	slices.Sort(ids)
	g.Settings.Maintenance = slices.Compact(ids)
	return nil
}

func showCompaction(_ *catalog.View, g *catalog.Group) string {
	switch p, set := retention.Stored(g.Settings); {
	case set:
		return p.String()
	case g.ID == wire.MetadataGroup:
		return wordUnset
	}
	return wordDefault
}

func setCompaction(_ *catalog.View, g *catalog.Group, value string) error {
	if retention.Inherits(value) {
		g.Settings.HistorySeconds = 0
		g.Settings.HistoryRevisions = 0
		return nil
	}
	p, err := retention.Parse(value)
	if err != nil {
		return badRequest("%v", err)
	}
	p.Store(&g.Settings)
	return nil
}

// boolValue returns the conversions of a boolean field of GroupSettings. falseWord and trueWord are
// the words that users write for its two values. False is the default.
func boolValue(name, falseWord, trueWord string, field func(*catalog.GroupSettings) *bool) conversion {
	return conversion{
		show: func(_ *catalog.View, g *catalog.Group) string {
			if *field(&g.Settings) {
				return trueWord
			}
			return falseWord
		},
		set: func(_ *catalog.View, g *catalog.Group, value string) error {
			if value != falseWord && value != trueWord {
				return badRequest("%s %.40q: %s or %s", name, value, falseWord, trueWord)
			}
			*field(&g.Settings) = value == trueWord
			return nil
		},
	}
}
