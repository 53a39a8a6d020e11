//go:build integration

package backup_test

import (
	"crypto/rand"
	"os"
	"testing"

	"filippo.io/age"

	"flotilla/catalog"
	"flotilla/internal/testutil/agetest"
	"flotilla/server/backup/internal/contents"
)

// This measures the table in docs/reference/backup.md#bytes. Run it with -v to see the figures.
func TestBytesOfASmallWrite(t *testing.T) {
	classic, err := agetest.NewIdentity()
	check(t, err)
	postQuantum, err := age.GenerateHybridIdentity()
	check(t, err)
	for _, row := range []struct {
		key        string
		recipients []string
		// packed and sorted are the figures of the manual.
		packed, sorted int64
	}{
		{"none", nil, 290, 230},
		{"classic", []string{classic.Recipient().String()}, 530, 470},
		{"post-quantum", []string{postQuantum.Recipient().String()}, 1990, 1930},
	} {
		t.Run(row.key, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g := c.create("a")
				c.configure(catalog.Backup{Recipients: row.recipients})
				c.sort()
				before := c.bytesOfKeyspaces()

				const rounds = 20
				for range rounds {
					value := make([]byte, 100)
					rand.Read(value)
					check(t, c.write(c.nodes[1], g, put("orders/1", string(value), 0)))
					c.wait(contents.ShipInterval)
				}
				packed := (c.bytesOfKeyspaces() - before) / rounds
				c.sort()
				sorted := (c.bytesOfKeyspaces() - before) / rounds

				t.Logf("a put of 100 bytes takes %d bytes in its pack, and %d once it is sorted", packed, sorted)
				if !isNear(packed, row.packed) || !isNear(sorted, row.sorted) {
					t.Errorf("the manual says %d and %d", row.packed, row.sorted)
				}
			})
		})
	}
}

// isNear reports whether got is within a twentieth of want.
func isNear(got, want int64) bool { return 20*max(got-want, want-got) <= want }

// bytesOfKeyspaces returns the size of the packs, and of the objects that they are sorted into.
func (c *cluster) bytesOfKeyspaces() (size int64) {
	for _, file := range append(c.files("packs/*"), c.files("keyspaces/*/*/*")...) {
		info, err := os.Stat(file)
		check(c.t, err)
		size += info.Size()
	}
	return size
}
