package serve

import (
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/replica/aside"
	"flotilla/raft/wire"
)

// readStartEmpty returns the label of --start-empty, unless it is meant for another node. The flag
// names its node because all nodes may share their settings, as the pods of the Helm chart do.
func readStartEmpty(s *cmdline.Settings, self flotilla.NodeID, dir string) string {
	x := s.Find("start-empty")
	if x.Value == "" {
		return ""
	}
	if self == wire.NoNode {
		self = storedNodeID(dir)
	}
	number, label, _ := strings.Cut(x.Value, ":")
	id, err := strconv.ParseUint(number, 10, 64)
	isOwn := self == wire.NoNode || self == flotilla.NodeID(id)
	hasActed, _ := aside.LabelIsUsed(dir, label) // Open reports a file that cannot be read.

	// A label may be any text, so the rest of a list would pass for a new label of the first node.
	// That node may be healthy, and would set its data aside again. So it takes no new label with a
	// separator. Any other node refuses only what is clearly a list, since it cannot tell whether
	// the label has acted.
	switch {
	case isOwn && hasActed:
		return label
	case listsSeveralNodes(x.Value), isOwn && strings.ContainsAny(label, ",;"):
		s.Refuse("%s: %q reads as a list, but it takes one value: keep only the node that is to start empty now, "+
			"with a label that has no comma or semicolon", x.Where, x.Value)
	case err != nil || id == 0 || label == "":
		s.Invalid(x, "give the node's id and a label that is new to it, as in 2:monday")
	case isOwn:
		return label
	}
	return ""
}

var (
	// furtherEntry matches a separator before another ID:LABEL, or a list's separator at the end.
	furtherEntry = regexp.MustCompile(`[,;|/\s]["']?\d+:|[,;]\s*$`)
	// timeOfDay matches what looks like such an entry in a date, as in "Jan 3, 9:15" or
	// "14:22+01:00".
	timeOfDay = regexp.MustCompile(`(?i)\s([01]?\d|2[0-3]):[0-5]\d(:[0-5]\d|[\s+z]|[ap]m|-\d\d:|$)`)
)

// listsSeveralNodes reports whether a value of --start-empty has several entries.
func listsSeveralNodes(value string) bool {
	return furtherEntry.MatchString(timeOfDay.ReplaceAllString(value, " time$2"))
}

// storedNodeID returns the node to which a data directory belongs, since a restart needs no
// --node-id. It returns NoNode if it cannot tell. Open then asks for the id before it moves a file.
func storedNodeID(dir string) flotilla.NodeID {
	if view, err := catalog.Inspect(filepath.Join(dir, "catalog.db"), time.Second); err == nil && view.Born {
		return view.Identity.NodeID
	}
	id, _ := bootstrap.MarkedNode(dir)
	return id
}
