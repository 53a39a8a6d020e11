//go:build integration

package backup_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/server/backup/internal/contents"
)

// No node has the share mounted, so the backup fails, and a script repeats its command.
func TestEmptiedDirectoryIsNotTakenForTheOldOne(t *testing.T) {
	leaves := map[string]func(*cluster){
		"the present location": func(*cluster) {},
		"after a stop":         (*cluster).stopBackup,
	}
	for name, leave := range leaves {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g := c.createBackedUp("a")
				early := c.putAndShip(g, "early")
				leave(c)
				c.setBucketUp(false)
				expectRefusal := func() {
					t.Helper()
					err := c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL + "/"})
					left, _ := os.ReadDir(c.source.URL)
					if err == nil || !strings.Contains(err.Error(), "--anew") || len(left) > 0 {
						t.Fatalf("the command gives %v, and leaves %v", err, left)
					}
				}
				expectRefusal()
				check(t, os.Mkdir(c.source.URL, 0o700))
				expectRefusal()

				check(t, os.Remove(c.source.URL))
				c.setBucketUp(true)
				c.configure(catalog.Backup{})
				late := c.putAndShip(g, "late")
				c.wait(time.Minute)
				c.expect("a", contents.Moment{Revision: early.revision}, early)
				c.expect("a", contents.Moment{}, late)
				if codes := c.findings(); codes != nil {
					t.Errorf("the findings are %v", codes)
				}
			})
		})
	}
}

func TestEmptiedDirectoryIsTakenOnlyAnew(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		last := c.putAndShip(c.createBackedUp("a"), "1")
		// A shell's "rm -r DIR/*" leaves the hidden folder.
		visible, err := filepath.Glob(filepath.Join(c.source.URL, "[^.]*"))
		check(t, err)
		for _, path := range visible {
			check(t, os.RemoveAll(path))
		}
		if err := c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL}); err == nil {
			t.Error("the directory is taken for the old one")
		}
		c.configure(catalog.Backup{Series: 1})
		c.wait(time.Minute)
		c.expect("a", contents.Moment{}, last)
	})
}

// Many programs that copy a directory leave out its empty folders.
func TestCopyOfTheDirectoryIsTakenForTheOldOne(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		check(t, os.Remove(filepath.Join(c.source.URL, ".partial")))
		check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL}))
		c.expect("a", contents.Moment{}, c.putAndShip(g, "1"))
	})
}
