package catalog

import (
	"encoding/binary"

	"flotilla/internal/format/stage"
)

// Below upgrade level 9, a keyspace that has lost its name has no Tenure, and may be resumed where
// it is. This file takes such rows to level 9.

// migrateToTenures runs once, when the level rises to 9.
//
// A resumed keyspace has clients, so it cannot be immutable. It becomes a live one under the name
// that it has. The others stay as they are, and learn who has their name now.
func (s *pendingView) migrateToTenures() {
	for i := range s.Groups {
		g := s.Groups[i]
		if g.Stage().IsSetAside() && !g.Access.Suspended {
			// Its successor has its tenant id too.
			g.Tenant = hashedID(binary.BigEndian.AppendUint64(nil, s.TenantOf(g.ID)^uint64(g.ID)))
			g.Until = 0
			s.putGroup(g)
		} else if owner, isTaken := s.Keyspace(g.FormerName); isTaken {
			g.Last.Next = owner
			s.putGroup(g)
		}
	}
}

// WasResumed reports whether g is a live keyspace that had lost another name, and was resumed,
// below upgrade level 9. The backup has its earlier writes under FormerName, and a link that it has
// stays stopped. It is exported for flotilla's own packages.
func (g *Group) WasResumed() bool { return g.Stage() == stage.Live && g.FormerName != "" }
