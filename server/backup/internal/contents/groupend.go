package contents

import (
	"cmp"

	"flotilla/server/backup/internal/records"
)

// GroupEnd is the end of one group's history in one timeline.
type GroupEnd struct {
	Last Piece
	// Owner orders the group among the owners of its name.
	Owner NameOwner
	// Revision is the highest revision of all the group's pieces. Deleted is true if the backup
	// records that the group was deleted.
	Revision int64
	Deleted  bool
}

// FindEnd returns the end of the history, which is the piece with the highest index. At the same
// index, changes are preferred to a base, because they have the time of the command at that index.
func (h *History) FindEnd() GroupEnd {
	end := GroupEnd{Last: h.Pieces[0], Deleted: len(h.OfKind(records.KindEnded)) > 0}
	for _, p := range h.Pieces {
		order := cmp.Or(
			cmp.Compare(p.To, end.Last.To),
			cmp.Compare(endRank[p.Kind], endRank[end.Last.Kind]),
			cmp.Compare(p.Last, end.Last.Last),
		)
		if order > 0 {
			end.Last = p
		}
		end.Revision = max(end.Revision, p.Revision)
	}
	return end
}

// endRank breaks the tie between pieces that end at the same index. The higher rank wins.
var endRank = map[records.Kind]int{records.KindSnapshot: 1, records.KindBase: 1, records.KindChanges: 2}
