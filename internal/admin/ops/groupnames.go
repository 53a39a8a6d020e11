package ops

import (
	"context"

	"flotilla/raft/wire"
)

// ListGroupNames returns the names of the named groups, as the answering node knows them. They are
// not part of the encoded status, which older clients must be able to read, and which has to fit
// one frame.
var ListGroupNames = NewCommand[GroupNamesRequest, GroupNames](Op{
	Name:   "group list --names",
	Action: "list the names of groups",
	Rights: StatusReaders,
	Retry:  Read,
	Audit:  Quiet,
	Traits: Anytime,
})

// GroupNamesRequest asks for the named groups with an id above After.
type GroupNamesRequest struct{ After wire.GroupID }

// GroupNames is the reply of ListGroupNames. Groups is sorted by id, and More says that further
// ones follow.
type GroupNames struct {
	Groups []GroupName `max:"groups"`
	More   bool
}

// GroupNamesPerReply keeps a reply with the longest names below MaxReplyBytes.
const GroupNamesPerReply = 5000

// GroupName is the name of one group.
type GroupName struct {
	Group wire.GroupID
	Name  string `max:"text"`
}

// AllGroupNames calls ListGroupNames until it has all names.
func AllGroupNames(ctx context.Context, c Sender) (map[wire.GroupID]string, error) {
	names := map[wire.GroupID]string{}
	op, q := ListGroupNames, GroupNamesRequest{}
	for {
		page, err := op.Call(ctx, c, q)
		if err != nil {
			return nil, err
		}
		for _, g := range page.Groups {
			names[g.Group] = g.Name
			q.After = g.Group
		}
		if !page.More || len(page.Groups) == 0 {
			return names, nil
		}
	}
}
