package backup

import (
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// The successor has the lower id, so its position could pass for that of an earlier holder.
func TestRestartGivesNoBaseToAKeyspaceThatAnOlderGroupHadReplaced(t *testing.T) {
	simulateAt(t, level.Version08, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("source")
		var replaced wire.GroupID
		c.beginRestore(func() { replaced = c.create("a") })
		c.source.URL += "-moved"
		c.configure(catalog.Backup{})
		c.nodes[1].Close() // This stores the positions.
		c.killAll()
		c.startAll()
		if g, _ := c.nodes[1].host.View().FindGroup(replaced); !c.nodes[1].isOmitted(&g) {
			t.Errorf("group %d counts as having had the name during this series", replaced)
		}
	})
}
