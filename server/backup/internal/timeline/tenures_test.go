//go:build integration

package timeline

import (
	"testing"

	"flotilla"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

func TestOnlyASuccessorHasATemporaryName(t *testing.T) {
	end := func(g flotilla.GroupID) []contents.GroupEnd {
		return []contents.GroupEnd{{Last: contents.Piece{Extent: records.Extent{Group: g}}}}
	}
	ends := map[string][]contents.GroupEnd{
		"photo-restoring-app": end(2),
		"db":                  end(3),
		"db-restoring-backup": end(4),
		"db-restoring-abcdef": end(3),
	}
	for name := range ends {
		if got := isTemporaryName(ends, name); got != (name == "db-restoring-abcdef") {
			t.Errorf("%s is temporary: %t", name, got)
		}
	}
}
