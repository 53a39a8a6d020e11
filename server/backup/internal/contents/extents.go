package contents

import (
	"cmp"
	"fmt"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// CompareExtents orders extents by name and kind, and then by position in the log. Of two extents
// that begin at the same index, the shorter comes first. It was uploaded earlier, so its times are
// closer to when its commands were made.
func CompareExtents(a, b records.Extent) int {
	return cmp.Or(
		cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Kind, b.Kind),
		cmp.Compare(startOf(a.Kind, a.From), startOf(b.Kind, b.From)),
		cmp.Compare(a.To, b.To),
		cmp.Compare(a.Last, b.Last),
		cmp.Compare(a.First, b.First),
	)
}

// startOf returns the From of an extent as far as it counts for the order. A snapshot's From only
// says how it is stored.
func startOf(kind records.Kind, from wire.Index) wire.Index {
	if kind == records.KindSnapshot {
		return 0
	}
	return from
}

// ExtentOf returns the extent of an object with these sections. The list must not be empty.
func ExtentOf(sections []records.LocatedSection) records.Extent {
	e := sections[0].Extent
	last := sections[len(sections)-1].Extent
	e.To = last.To
	e.Revision = last.Revision
	e.Last = last.Last
	return e
}

// AbbreviateNames joins the first few names for a message, and counts the others.
func AbbreviateNames(names []string) string {
	const maxCount = 4
	if len(names) > maxCount {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxCount], ", "), len(names)-maxCount)
	}
	return strings.Join(names, ", ")
}

// DayMillis is a day in milliseconds.
const DayMillis = 24 * 60 * 60 * 1000

// IsDeleted reports whether the catalog v marks the group as deleted, or already dropped the record
// of its deletion.
func IsDeleted(v *catalog.View, id flotilla.GroupID) bool {
	g, _ := v.FindGroup(id)
	return g.Deleted || v.Swept(id)
}

// SubjectOf names the group or keyspace of e, for messages.
func SubjectOf(e records.Extent) string {
	if e.Name == "" {
		return fmt.Sprint("group ", e.Group)
	}
	return "keyspace " + e.Name
}
