package catalog

import (
	"slices"

	"flotilla/raft/wire"
)

// LeaveOut marks a group as deleted in a saved catalog, for a restore or an archive that lacks the
// group's state. It changes s.Groups in place, so s must not be the view of a running node.
//
// The name of a keyspace is reserved as after a deletion. Its host name would otherwise stand for
// nothing, and its clients would reach another keyspace that trusts their CA.
func (s *View) LeaveOut(id wire.GroupID) {
	i, found := s.searchGroup(id)
	if !found || id == wire.MetadataGroup {
		return
	}
	g := s.Groups[i]
	s.Groups[i] = Group{ID: id, Deleted: true}
	s.ReserveNameOf(&g)
}

// withFormerName returns a copy of Access.Former with name at its end. It keeps only the latest
// maxFormerNames.
func withFormerName(former []string, name string) []string {
	former = append(slices.DeleteFunc(slices.Clone(former), func(old string) bool { return old == name }), name)
	return former[max(len(former)-maxFormerNames, 0):]
}
