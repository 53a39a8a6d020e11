package serve

import (
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/raft/wire"
)

// readStartEmpty returns the label of --start-empty, unless it is meant for another node. The flag
// names its node because all nodes may share their settings, as the pods of the Helm chart do.
func readStartEmpty(s *cmdline.Settings, self flotilla.NodeID, dir string) string {
	x := s.Find("start-empty")
	if x.Value == "" {
		return ""
	}
	if listsSeveralNodes(x.Value) {
		s.Refuse("%s: %q is a list, but it takes one value: keep only the node that is to start empty now",
			x.Where, x.Value)
		return ""
	}

	number, label, _ := strings.Cut(x.Value, ":")
	id, err := strconv.ParseUint(number, 10, 64)
	if err != nil || id == 0 || label == "" {
		s.Invalid(x, "give the node's id and a label that is new to it, as in 2:monday")
		return ""
	}
	if self == wire.NoNode {
		self = storedNodeID(dir)
	}
	if self != wire.NoNode && self != flotilla.NodeID(id) {
		return ""
	}
	return label
}

var (
	// furtherEntry matches a separator of a list before another ID:LABEL, or at the end.
	furtherEntry = regexp.MustCompile(`[,;\s]["']?\d+:|[,;]\s*$`)
	// timeOfDay matches what looks like such an entry in a date, as in "2027-01-03 14:22".
	timeOfDay = regexp.MustCompile(`\s([01]\d|2[0-3]):[0-5]\d(:[0-5]\d|\s|$)`)
)

// listsSeveralNodes reports whether a value of --start-empty is written as a list. A label may be
// any text, so the rest of the list would pass for a new label of the first node. That node may be
// healthy, and would set its data aside again.
func listsSeveralNodes(value string) bool {
	return furtherEntry.MatchString(timeOfDay.ReplaceAllString(value, " time "))
}

// storedNodeID returns the node to which a data directory belongs, since a restart needs no
// --node-id. It returns NoNode if it cannot tell. Open then asks for the id before it moves a file.
func storedNodeID(dir string) flotilla.NodeID {
	if view, err := catalog.Inspect(filepath.Join(dir, "catalog.db"), time.Second); err == nil && view.Born {
		return view.Identity.NodeID
	}
	id, _ := birth.MarkedNode(dir)
	return id
}
