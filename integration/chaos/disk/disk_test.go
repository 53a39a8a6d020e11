package disk

import (
	"bytes"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

// copied returns a file as the disk has it, past the kernel's cache.
func copied(t *testing.T, d *Disk, path string) []byte {
	t.Helper()
	dir := t.TempDir()
	must(t, d.CopyTo(dir))
	b, err := os.ReadFile(filepath.Join(dir, path))
	must(t, err)
	return b
}

// overwrite returns a command that fills the first 64 KiB of a file with a letter.
func overwrite(path string, letter rune) string {
	return fmt.Sprintf(`head -c 65536 /dev/zero | tr '\0' %c | dd of=%s bs=8k conv=notrunc status=none`, letter, path)
}

func TestTheKernelsCacheBringsNothingBackAfterAPowerCut(t *testing.T) {
	d := mounted(t, 1)
	sh(t, d, "mkdir d; sync .")
	torn, undone := 0, 0
	for range 15 {
		sh(t, d, "rm -f d/moved; echo kept >d/name; "+overwrite("d/f", 'o')+"; sync d/f d/name d; "+
			overwrite("d/f", 'n')+"; mv d/name d/moved; cat d/f d/moved >/dev/null")
		description, err := d.PowerCut()
		must(t, err)
		want := copied(t, d, "d/f")
		mapped, err := self("map", filepath.Join(d.Dir(), "d/f")).Output()
		must(t, err)
		old, fresh := bytes.Count(mapped, []byte("o")), bytes.Count(mapped, []byte("n"))
		if !bytes.Equal(mapped, want) || sh(t, d, "cat d/f") != string(want) || old+fresh != 65536 {
			t.Fatalf("the cut %s, but a process reads %d old and %d new bytes", description, old, fresh)
		}
		if !strings.Contains(description, fmt.Sprintf("forgot %d of 128 sectors", old/sectorSize)) {
			t.Errorf("the cut %s, but %d bytes are old", description, old)
		}

		if old > 0 && fresh > 0 {
			torn++
		}
		switch got := sh(t, d, "for f in name moved; do if test -e d/$f; then echo $f $(cat d/$f); fi; done"); got {
		case "name kept":
			undone++
		case "moved kept":
		default:
			t.Fatalf("after a rename there is %q", got)
		}
	}
	if torn == 0 || undone == 0 {
		t.Errorf("%d writes were torn and %d renames undone, want some of each", torn, undone)
	}
}

func TestASlowDiskDelaysWritesAndSyncs(t *testing.T) {
	const delay = 150 * time.Millisecond
	d := mounted(t, 1)
	sh(t, d, "touch f")
	must(t, d.Slow(delay))
	for _, script := range []string{"echo a >>f", "sync f"} {
		began := time.Now()
		sh(t, d, script)
		if time.Since(began) < delay {
			t.Errorf("%s took %v, want %v at least", script, time.Since(began), delay)
		}
	}
	must(t, d.Slow(time.Hour))
	ended := begin(t, shell(t.Context(), d, "echo b >>f"))
	eventually(t, "the third call waits", func() bool { return d.Stats().Delayed == 3 })
	d.Heal()
	must(t, await(t, ended))
}

func TestAHungCallIgnoresSignalsAndGoesOnWhenHealed(t *testing.T) {
	d := mounted(t, 1)
	sh(t, d, "echo a >starts; cat starts")
	must(t, d.Hang())
	cmd := shell(t.Context(), d, "trap : USR1; echo b >>starts")
	ended := begin(t, cmd)
	eventually(t, "the write hangs", func() bool { return d.Stats().Hung == 1 })
	must(t, cmd.Process.Signal(syscall.SIGUSR1))
	select {
	case err := <-ended:
		t.Fatalf("the process has ended on a hung disk: %v", err)
	case <-time.After(10 * killPollInterval):
	}

	_, err := d.Flip(Small) // must not wait for the hung write
	must(t, err)
	d.Heal()
	must(t, await(t, ended))
	got := copied(t, d, "starts")
	if sh(t, d, "cat starts") != strings.TrimSpace(string(got)) || string(got[2:]) != "b\n" || d.Stats().Hung != 1 {
		t.Errorf("the file has %q after %d hung calls; a process reads %q", got, d.Stats().Hung, sh(t, d, "cat starts"))
	}
}

func TestAProcessCanBeKilledOnAHungDisk(t *testing.T) {
	for name, script := range map[string]string{
		"write": "echo b >>f", "sync": "exec sync f", "rename": "exec mv f g", "read": "exec cat f",
		"mapped read": fmt.Sprintf("%s=map exec /proc/%d/exe f", role, os.Getpid()),
	} {
		t.Run(name, func(t *testing.T) {
			d := mounted(t, 1)
			sh(t, d, "echo a >f")
			must(t, d.Fail(Reads)) // empties the cache
			d.Heal()
			must(t, d.Hang())
			cmd := shell(t.Context(), d, "trap : URG; "+script)
			ended := begin(t, cmd)
			eventually(t, "the call hangs", func() bool { return d.Stats().Hung > 0 })
			// uses up the kernel's one notice of a signal
			must(t, cmd.Process.Signal(syscall.SIGURG))
			time.Sleep(2 * killPollInterval)
			must(t, cmd.Process.Kill())
			if await(t, ended) == nil {
				t.Error("the call has succeeded")
			}

			d.Heal()
			if sh(t, d, "cat f") != "a" {
				t.Error("the call has had an effect")
			}
		})
	}
}

func TestAHungDiskEndsWithItsMountOrItsServer(t *testing.T) {
	d := mounted(t, 1)
	must(t, d.Hang())
	ended := begin(t, shell(t.Context(), d, "exec 3>f; while echo a >&3; do :; done"))
	eventually(t, "the call hangs", func() bool { return d.Stats().Hung > 0 })
	must(t, d.Close())
	_ = await(t, ended) // either the open fails or a write

	var out strings.Builder
	server := self("serve", t.TempDir())
	server.Stdout, server.SysProcAttr.Unshareflags = &out, syscall.CLONE_NEWNS
	err := await(t, begin(t, server))
	if out.String() != "free\n" {
		t.Errorf("the server has ended with %v, and its child printed %q", err, out.String())
	}
}

func TestAFullDiskRefusesGrowthAndSaysSo(t *testing.T) {
	const free = "echo $(($(stat -f -c '%a * %S' .)))"
	d := mounted(t, 1)
	sh(t, d, overwrite("f", 'a')+"; "+overwrite("g", 'a'))
	must(t, d.Fill(2*pageSize))
	if got := sh(t, d, free); got != "8192" {
		t.Errorf("%s bytes are free, want 8192", got)
	}

	refused(t, d, syscall.ENOSPC, "dd if=/dev/zero of=h bs=4k count=3")
	refused(t, d, syscall.ENOSPC, "mkdir d")
	if got := sh(t, d, overwrite("f", 'b')+"; sync f; "+free); got != "0" || d.Stats().Refused != 2 {
		t.Errorf("%s bytes are free after %d refusals, want 0 after 2", got, d.Stats().Refused)
	}
	if got := sh(t, d, "exec 3<g; rm g; "+free+"; wc -c <&3"); got != "0\n65536" {
		t.Errorf("free bytes and the size of an open, deleted file: %q", got)
	}

	eventually(t, "the closed file's space is free", func() bool { return sh(t, d, free) == "65536" })
	d.Heal()
	sh(t, d, "dd if=/dev/zero of=h bs=64k count=3; rm f h")
	eventually(t, "all space is free", func() bool { return sh(t, d, free) == fmt.Sprint(int64(Capacity)) })
	eventually(t, "the deleted files are forgotten", func() bool { return len(d.mount.volume.known()) == 1 })
}

func TestFailingCallsGetEIO(t *testing.T) {
	scripts := map[Calls][]string{
		Reads:  {"cat f"},
		Writes: {"echo a | dd of=f conv=notrunc", "truncate -s 9 f", "mkdir d; rmdir d"},
		Syncs:  {"sync f", "sync ."},
	}
	d := mounted(t, 1)
	for failing := range scripts {
		sh(t, d, "echo a >f; sync f; cat f")
		must(t, d.Fail(failing))
		for calls, list := range scripts {
			for _, script := range list {
				if calls == failing {
					refused(t, d, syscall.EIO, script)
				} else {
					sh(t, d, script)
				}
			}
		}
		d.Heal()
	}
}

func TestTheCacheHidesWhatAFailedSyncLostUntilThePowerIsCut(t *testing.T) {
	d := mounted(t, 1)
	sh(t, d, overwrite("f", 'o')+"; sync f .; cat f; "+overwrite("f", 'n'))
	must(t, d.Fail(Syncs))
	refused(t, d, syscall.EIO, "sync f")
	d.Heal()
	if strings.Contains(sh(t, d, "sync f; cat f"), "o") {
		t.Error("old bytes show before the cut")
	}
	_, err := d.PowerCut()
	must(t, err)
	if got := sh(t, d, "cat f"); !strings.Contains(got, "o") || !strings.Contains(got, "n") {
		t.Errorf("%d bytes are old after the cut, want some", strings.Count(got, "o"))
	}
}

func TestDamageHitsOneFileOfItsKind(t *testing.T) {
	paths := map[Kind]string{
		Log: "data/log/g-000001.db", Journal: "data/log/g-000001.journal", Catalog: "data/catalog.db",
		Keyspace: "data/keyspaces/5.tree", Snapshot: "data/snap/5/01-02.snap", Small: "data/starts",
	}
	onBoth(t, func(t *testing.T, d *Disk) {
		sh(t, d, "mkdir -p data/log data/keyspaces data/snap/5")
		for _, kind := range Kinds() {
			path := paths[kind]
			sh(t, d, "touch "+path+"; echo a >"+path+".tmp")
			if description, err := d.Flip(kind); !errors.Is(err, ErrNoFile) {
				t.Fatalf("%s without a file: %q, %v", kind, description, err)
			}

			sh(t, d, overwrite(path, 'a')+"; sync "+path+" . data data/* data/snap/5; cat "+path)
			description, err := d.Flip(kind)
			must(t, err)
			flipped := 0
			for _, b := range []byte(sh(t, d, "echo .$(cat "+path+").")[1:65537]) {
				flipped += bits.OnesCount8(b ^ 'a')
			}
			if flipped != 1 || !strings.HasPrefix(description, path+": flipped") {
				t.Errorf("%s, but %d bits of %s differ", description, flipped, path)
			}

			description, err = d.Cut(kind)
			must(t, err)
			before := sh(t, d, "cat "+path)
			if d.Mounted() {
				_, err := d.PowerCut()
				must(t, err)
			}

			size := sh(t, d, "stat -c %s "+path)
			if !strings.HasPrefix(description, path+": cut from 65536 to "+size+" ") ||
				size == "65536" ||
				sh(t, d, "cat "+path) != before {
				t.Errorf("%s, but after a power cut it has %s bytes, and had %d before", description, size, len(before))
			}
		}
	})
}

func TestCopyAndWipe(t *testing.T) {
	const describe = "find . -mindepth 1 -printf '%p %m\n' | sort; cksum d/f d/hole"
	onBoth(t, func(t *testing.T, d *Disk) {
		want := sh(t, d, "umask 77; mkdir d d/empty; echo a >d/f; truncate -s 9000 d/hole; sync . d; "+describe)
		if d.Mounted() {
			must(t, errors.Join(d.Hang(), d.Fail(Reads)))
		}
		target, err := Plain(filepath.Join(t.TempDir(), "copy"), 1)
		must(t, errors.Join(err, d.CopyTo(target.Dir()), d.Wipe()))
		if got := sh(t, target, describe); got != want {
			t.Errorf("the copy has\n%s\nwant\n%s", got, want)
		}
		d.Heal()
		if got := sh(t, d, "test ! -e d/f; ls -A; mkdir d"); got != "" || d.Stats().UsedBytes != 0 {
			t.Errorf("a wiped disk has %q in %d bytes", got, d.Stats().UsedBytes)
		}
	})
}

func TestAPlainDiskNamesWhatItLacks(t *testing.T) {
	d, err := Plain(t.TempDir(), 1)
	must(t, err)
	_, err = d.PowerCut()
	for i, err := range []error{err, d.Slow(time.Second), d.Hang(), d.Fill(0), d.Fail(Reads)} {
		if !errors.Is(err, ErrNoFUSE) {
			t.Errorf("fault %d: %v, want ErrNoFUSE", i, err)
		}
	}
}

func TestMemoryStaysFlatWhileFilesComeAndGo(t *testing.T) {
	d := mounted(t, 1)
	heapAfter := func(rounds int) int64 {
		for range rounds {
			sh(t, d, "mkdir -p d; for i in 1 2 3 4; do dd if=/dev/zero of=d/t bs=1M count=1; mv d/t d/f; done; ls d; sync d/f d .")
		}
		eventually(t, "the replaced files are forgotten", func() bool { return d.Stats().UsedBytes == 1<<20 })
		runtime.GC()
		runtime.GC() // pools are emptied in two steps
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	if first, second := heapAfter(2), heapAfter(12); second-first > 8<<20 {
		t.Errorf("the heap grew from %d to %d bytes while 48 MiB were written and deleted", first, second)
	}
}

func TestALockKeepsASecondProcessOut(t *testing.T) {
	testenv.RequireProgram(t, "flock")
	if got := sh(t, mounted(t, 1), "flock f flock -n f echo twice || echo once"); got != "once" {
		t.Errorf("the lock was taken %s", got)
	}
}

// BenchmarkSyncedWrite is what the journal does: it overwrites a page and syncs it.
func BenchmarkSyncedWrite(b *testing.B) {
	d := mounted(b, 1)
	const writes = 2000
	script := fmt.Sprintf("dd if=/dev/zero of=f bs=4k count=%d oflag=dsync conv=notrunc", writes)
	for b.Loop() {
		sh(b, d, script)
	}
	b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*writes), "µs/write")
}
