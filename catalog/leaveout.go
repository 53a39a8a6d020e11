package catalog

import (
	"slices"

	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// LeaveOut marks a group as deleted in a saved catalog, for a restore or an archive that lacks the
// group's state. It changes s.Groups in place, so s must not be the view of a running node.
//
// The name of a keyspace is remembered as after a deletion (see HadTenant). Its host name would
// otherwise stand for nothing, and its clients would reach another keyspace that trusts their CA.
func (s *View) LeaveOut(id wire.GroupID) {
	i, found := s.searchGroup(id)
	if !found || id == wire.MetadataGroup {
		return
	}
	g := s.Groups[i]
	s.Groups[i] = Group{ID: id, Deleted: true}

	// A temporary name of a restore was never a tenant's.
	if meta, found := s.searchGroup(wire.MetadataGroup); found && s.Upgraded && g.Stage() == stage.Live {
		s.Groups[meta].Access.Former = withFormerName(s.Groups[meta].Access.Former, g.Name)
	}
}

// withFormerName returns a copy of Access.Former with name at its end. It keeps only the latest
// maxFormerNames.
func withFormerName(former []string, name string) []string {
	former = append(slices.DeleteFunc(slices.Clone(former), func(old string) bool { return old == name }), name)
	return former[max(len(former)-maxFormerNames, 0):]
}
