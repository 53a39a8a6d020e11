package mvcc_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"flotilla"
	"flotilla/internal/admin/repairapi"
	"flotilla/internal/testutil/disktest"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
)

func ampleSpace(string) (int64, error) { return 1 << 40, nil }

func TestOfflineVerifyReportsCorruptionAndLeavesIt(t *testing.T) {
	disk := disktest.NewDisk(t)
	r := (&replica{t: t, dir: disk.Dir + "/keyspaces", options: mvcc.Options{FreeSpace: ampleSpace}}).open()
	r.apply(put("a corrupted key", 5000))
	must(t, r.Flush())
	left := disk.Corrupt("a corrupted key")
	before := left()
	err := (mvcc.File{Path: r.path(), Group: 1}).Verify()
	if !errors.Is(err, flotilla.ErrDamaged) || left() != before {
		t.Errorf("%d of %d bits are still flipped: %v", left(), before, err)
	}
}

func TestOfflineStateIsOfTheIndexThatWasListed(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("a", 1), put("b", 1))
	must(t, r.Flush())
	f := mvcc.File{Path: r.path(), Group: 1}
	must(t, f.At(2).WriteState(io.Discard))
	if _, err := f.At(1).Rescue(io.Discard, nil); err == nil || f.At(1).WriteState(io.Discard) == nil {
		t.Error("the state at entry 2 passes for that at 1")
	}
}

// withDeadBlock returns a copy of dir in which one block of 1.tree can be neither read nor written.
// That block is mapped to the end of a loop device, which is then shortened. If cached is set, the
// page cache still has its bytes.
func withDeadBlock(t *testing.T, dir string, block int, cached bool) string {
	const script = `mkfs.ext4 -q -b 4096 -O ^has_journal,^extent,^64bit -d "$1" "$2" 2048
		debugfs -w -R "bmap 1.tree $4 2047" "$2"
		e2fsck -fy "$2" || test $? = 1
		dd if="$1/1.tree" of="$2" bs=4096 skip=$4 seek=2047 count=1 conv=notrunc
		mount -o loop "$2" "$3"
		if $5; then cksum "$3/1.tree"; fi
		truncate -s -4096 "$2"
		losetup -c "$(findmnt -no SOURCE "$3")"`
	mounted := t.TempDir()
	// the descriptor keeps the file system
	defer func() { _ = exec.Command("umount", "--lazy", mounted).Run() }()

	shell := exec.Command(
		"sh",
		"-ec",
		script,
		"sh",
		dir,
		t.TempDir()+"/image",
		mounted,
		fmt.Sprint(block),
		fmt.Sprint(cached),
	)
	out, err := shell.CombinedOutput()
	testenv.Require(t, err == nil, "root, e2fsprogs and loop devices: %v: %s", err, out)
	root, err := os.Open(mounted)
	must(t, err)
	t.Cleanup(func() { _ = root.Close() })
	return fmt.Sprintf("/proc/self/fd/%d", root.Fd())
}

func TestDeadSectorEndsWithAnIntactReplica(t *testing.T) {
	places := []string{"leaf", "cached header"}
	if !testenv.Quick() {
		places = append(places, "header", "branch", "cached leaf")
	}

	for _, place := range places {
		t.Run(place, func(t *testing.T) {
			place, cached := strings.CutPrefix(place, "cached ")
			c := equalReplicas(t, 2000)
			r, l := c.replicas[0], disktest.ReadLayout(c.files[0])
			at := map[string]int{"header": 4096, "leaf": l.Leaves[9].From, "branch": l.Branches[0].From}[place]
			r.store.Abandon()
			r.dir = withDeadBlock(t, r.dir, at/4096, cached)
			file := mvcc.File{Path: r.path(), Group: 1}
			err := file.Verify()
			if !errors.Is(err, syscall.EIO) ||
				errors.Is(err, flotilla.ErrDamaged) ||
				strings.Contains(err.Error(), "damaged") {
				t.Fatalf("offline, a failed read is: %v", err)
			}

			r.store, err = mvcc.Open(r.dir, mvcc.Options{NoSync: true, FreeSpace: ampleSpace})
			must(t, err)
			t.Cleanup(r.store.Abandon)
			if _, err := r.store.Machine(1); err == nil {
				_, _, err = r.store.Scrub(func(int) error { return nil })
				must(t, err)
			}

			r.make(1)
			must(t, c.repair(repairapi.FileRepairer.Patch))
			if r.index != 0 {
				t.Fatal("the file with the dead sector is in use")
			}

			// nothing leads to the nodes, so the replica has to fetch the state from a peer
			if place == "header" {
				must(t, r.Restore(c.logStart[1], bytes.NewReader(c.replicas[1].state())))
			} else {
				must(t, c.repair(repairapi.FileRepairer.Stitch))
			}

			must(t, file.Verify())
			if !bytes.Equal(r.state(), c.want) {
				t.Error("the new file has another state")
			}
		})
	}
}
