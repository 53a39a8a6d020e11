package level

import (
	"fmt"
	"hash/crc32"
	"testing"
)

// released has a checksum of the rows of each level that a release knows. A release adds those of
// its levels.
var released = map[Level]uint32{
	Base:      0x93b0dd9e,
	Keyspaces: 0x83715818,
	Tenants:   0x54e07251,
	Numbered:  0x36e64b67,
	Version05: 0x9f8050f6,
	Version06: 0xfb5afbf1,
	Version07: 0xef167a41,
	Version08: 0x1dafcc45,
	Version09: 0x7fde895e,
	Version10: 0xa7c57d54,
}

// A row that is copied from its neighbour would tell the cluster that a released version knows
// something new.
func TestReleasedLevelsNeverChange(t *testing.T) {
	for l, want := range released {
		a := table[l]
		got := crc32.ChecksumIEEE(fmt.Append(nil, a.commands, a.fields, a.settings, a.lastKeyspaceOp, a.formats))
		if got != want {
			t.Errorf("level %d has checksum %#x: version %s is released, so add to a level that is not",
				l, got, l.Release())
		}
	}
}

// The catalog's format is how a cluster stores its level, and how an older program notices it.
func TestEveryLevelHasACatalogFormatOfItsOwn(t *testing.T) {
	for l := Base; l <= Top; l++ {
		got, _ := OfFormat("catalog", l.Format("catalog"))
		if got != l || l.Release() == "" || l.Summary() == "" {
			t.Errorf("level %d has the format of level %d, release %q and summary %q", l, got, l.Release(), l.Summary())
		}
	}
}

func TestFieldWithoutALevelCountsAsTop(t *testing.T) {
	type GroupSettings struct {
		Replication        int
		AuditWrites, Novel bool `record:",optional"`
	}
	for want, w := range map[Level]GroupSettings{Base: {Replication: 3}, Tenants: {AuditWrites: true}, Top: {Novel: true}} {
		if got := OfFields(&struct{ List []GroupSettings }{[]GroupSettings{{}, w}}); got != want {
			t.Errorf("%+v has level %d, want %d", w, got, want)
		}
	}
}

// The readers and writers of these formats know one number each, which they take from the minimum
// serving level. A level with another number would make them refuse the files of earlier releases.
func TestMinLevelKeepsTheFormatsThatHaveOneReader(t *testing.T) {
	for name, want := range map[string]uint64{
		"aside": 1, "backup lacking": 1, "backup moved": 1, "given-up": 1, "gone": 1, "history-ages": 1,
		"keyspace state": 3, "kinds": 1, "resolved": 1, "snapshot": 2,
	} {
		if got := MinServing.Format(name); got != want {
			t.Errorf("the minimum serving level has format %d of %q: teach its reader format %d first", got, name, want)
		}
	}
}
