// Package retention defines the setting "compaction", which says how much of its history a keyspace
// keeps. Package server/keyspaces carries it out.
//
// An operator writes the setting as a duration such as "1h", as a number of revisions such as
// "100 revisions", or as "off" to keep everything. Parse turns such a value into a Policy. The
// setting can be made for one keyspace, for the whole cluster, or by a node's flag, and the first
// of these that is set applies (Of). The catalog stores the settings of keyspaces and of the
// cluster in a catalog.Settings (Store, Stored).
package retention

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

const (
	day = 24 * time.Hour
	// maxAge is the largest Policy.Age. The flag --etcd-auto-compaction-retention has the
	// same limit.
	maxAge = 3650 * day
	// maxRevisions is the largest Policy.Revisions. It is more revisions than fit in any quota.
	maxRevisions = 1_000_000_000_000
)

// Policy says how much history a keyspace keeps. The zero value keeps all of it. Normally at most
// one field is set. Only a program that embeds a node can set both, and a revision is then kept if
// either field asks for it.
type Policy struct {
	// Age keeps every revision that was the current one at some moment within this time before now.
	Age time.Duration
	// Revisions keeps this many revisions before the current one.
	Revisions int64
}

// Source says where the policy of a keyspace comes from.
type Source string

// These are the sources, from the highest precedence to the lowest.
const (
	FromKeyspace Source = "keyspace"
	FromCluster  Source = "cluster"
	// FromFlags stands for the flag --etcd-auto-compaction-retention of the node that leads the
	// keyspace. It is the source even if the node was started without that flag.
	FromFlags Source = "flags"
)

// Of returns the policy of keyspace id, and its source. flags is the policy that the node's own
// flags give.
func Of(v *catalog.View, id wire.GroupID, flags Policy) (Policy, Source) {
	g, _ := v.FindGroup(id)
	if p, set := Stored(g.Settings); set {
		return p, FromKeyspace
	}
	if p, set := Stored(v.ClusterSettings()); set {
		return p, FromCluster
	}
	return flags, FromFlags
}

// Stored returns the policy that is stored in the settings w, and whether one is set there.
func Stored(w catalog.GroupSettings) (p Policy, set bool) {
	// Zero in both fields means that the setting is not set. So "off" needs another form, and is
	// stored as Never.
	if w.HistorySeconds == catalog.Never {
		return Policy{}, true
	}
	p = Policy{time.Duration(w.HistorySeconds) * time.Second, int64(w.HistoryRevisions)}
	return p, !p.IsOff()
}

// Store stores p in the settings w. p must be a result of Parse.
func (p Policy) Store(w *catalog.GroupSettings) {
	w.HistorySeconds = uint64(p.Age / time.Second)
	w.HistoryRevisions = uint64(p.Revisions)
	if p.IsOff() {
		w.HistorySeconds = catalog.Never
	}
}

// Inherits reports whether a value of the setting means that the next Source applies. Parse does
// not accept such a value.
func Inherits(value string) bool { return value == "default" || value == "unset" }

// Parse parses a value of the setting: "off", a duration such as "90m" or "7d", or a number of
// revisions such as "100" or "100 revisions". It refuses "0" as misleading: etcd takes 0 to keep
// all history, while 0 revisions would keep none.
func Parse(value string) (Policy, error) {
	if value == "off" {
		return Policy{}, nil
	}
	if n, err := strconv.ParseInt(WithoutUnit(value), 10, 64); err == nil && n >= 1 && n <= maxRevisions {
		return Policy{Revisions: n}, nil
	}
	if err := textutil.CheckDurationUnit(WithoutUnit(value)); err != nil {
		return Policy{}, fmt.Errorf("compaction %.40q: %w, or revisions", value, err)
	}
	age, ok := textutil.ParseDuration(value)
	if !ok || age < time.Second || age > maxAge || age%time.Second != 0 {
		return Policy{}, fmt.Errorf("compaction %.40q: a duration in whole seconds up to %dd, such as 1h; "+
			"a number of revisions, such as '10000 revisions'; off, to keep all history; or default", value, maxAge/day)
	}
	return Policy{Age: age}, nil
}

var withUnit = regexp.MustCompile(`(?i)^(\d+)\pZ*rev(?:ision)?s?$`)

// WithoutUnit turns "100 revisions" into "100", which is what nodes of every version read and show.
// Other values stay as they are.
func WithoutUnit(value string) string { return withUnit.ReplaceAllString(value, "$1") }

// WithUnit turns "100" into "100 revisions". Other values stay as they are.
func WithUnit(value string) string {
	if n, err := strconv.ParseInt(value, 10, 64); err != nil {
		return value
	} else if n == 1 {
		return "1 revision"
	}
	return value + " revisions"
}

// CheckUnit returns an error if value is a number without a unit. Parse takes that as revisions,
// while etcd's flag and the nodes' flag take it as hours, so nobody may change the setting with it.
// The nodes cannot check this themselves, because revisions reach them as a bare number.
func CheckUnit(value string) error {
	n, err := strconv.ParseInt(strings.TrimSpace(value), 10, 64)
	if err != nil || n < 1 {
		return nil
	}
	return fmt.Errorf("compaction %d has no unit: write '%[1]dh' or '%s'", n, WithUnit(strconv.FormatInt(n, 10)))
}

// IsOff reports whether p keeps all history.
func (p Policy) IsOff() bool { return p.Age <= 0 && p.Revisions <= 0 }

// String returns p as a value of the setting.
func (p Policy) String() string {
	switch {
	case p.IsOff():
		return "off"
	case p.Age <= 0:
		return strconv.FormatInt(p.Revisions, 10)
	case p.Age > day && p.Age%day == 0:
		return fmt.Sprintf("%dd", p.Age/day)
	}
	// Shorten "1h0m0s" to "1h", and "5m0s" to "5m".
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(p.Age.String())
}

// Kept says in words what p keeps, such as "the last 1h of history".
func (p Policy) Kept() string {
	switch {
	case p.IsOff():
		return "all history"
	case p.Revisions <= 0:
		return fmt.Sprintf("the last %v of history", p)
	case p.Age > 0:
		return Policy{Age: p.Age}.Kept() + " and " + Policy{Revisions: p.Revisions}.Kept()
	case p.Revisions == 1:
		return "1 earlier revision"
	}
	return fmt.Sprintf("%d earlier revisions", p.Revisions)
}

// KeepsLess reports whether p may discard history that the policy earlier keeps. An age cannot be
// compared with a number of revisions, so the result is true for a change from one kind to
// the other.
func (p Policy) KeepsLess(earlier Policy) bool {
	return !p.IsOff() && (earlier.IsOff() || p.Age < earlier.Age || p.Revisions < earlier.Revisions)
}
