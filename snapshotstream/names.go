package snapshotstream

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"flotilla/raft/wire"
)

// The files of this package in the data directory:
//
//	snap/GROUP/INDEX-TERM.snap      whole snapshots; zeros in front make names sort as numbers do
//	snap/GROUP/INDEX-TERM.snap.tmp  one being made
//	snap/GROUP/INDEX-TERM.naming.snap.tmp  marks a rename that may not be durable yet
//	snap/GROUP/INDEX-TERM.snap.bad  one that was found damaged, the latest of the group
//	recv/GROUP-ID.part              one being received, laid out like the finished file
//	recv/GROUP-ID.mark              how far it is durable
//	recv/NUMBER.import              one of a group that has no id yet
const (
	snapDir          = "snap"
	recvDir          = "recv"
	snapSuffix       = ".snap"
	tmpSuffix        = ".snap.tmp"
	badSuffix        = ".snap.bad"
	partSuffix       = ".part"
	checkpointSuffix = ".mark"

	importSuffix = ".import"
	namingSuffix = ".naming" + tmpSuffix
)

// layout builds the paths above for the data directory dir.
type layout struct{ dir string }

func (l layout) snaps() string               { return filepath.Join(l.dir, snapDir) }
func (l layout) received() string            { return filepath.Join(l.dir, recvDir) }
func (l layout) group(g wire.GroupID) string { return filepath.Join(l.dir, snapDir, g.String()) }

// file returns the path of h's file in snap/, with the given suffix.
func (l layout) file(h *Header, suffix string) string {
	return filepath.Join(l.group(h.Group), stem(h)+suffix)
}

// partial returns the path of h's file in recv/, with the given suffix.
func (l layout) partial(h *Header, suffix string) string {
	return filepath.Join(l.dir, recvDir, h.Group.String()+"-"+h.ID.String()+suffix)
}

func stem(h *Header) string { return fmt.Sprintf("%020d-%020d", uint64(h.Index), uint64(h.Term)) }

// groupNumber reads the name of a group's directory.
func groupNumber(name string) (wire.GroupID, bool) {
	n, err := strconv.ParseUint(name, 10, 63)
	g := wire.GroupID(n)
	return g, err == nil && g.String() == name
}

// isPartialName reports whether name has the form GROUP-ID.
func isPartialName(name string) bool {
	number, id, _ := strings.Cut(name, "-")
	_, ok := groupNumber(number)
	// The ID must consist of lower-case hex digits, two for each byte.
	return ok && len(id) == 2*len(ID{}) && strings.Trim(id, "0123456789abcdef") == ""
}
