//go:build e2e && long

package integration

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/johannesboyne/gofakes3"
	"github.com/klauspost/compress/zstd"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	formatrecord "flotilla/internal/format/record"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

var (
	recoveryPuts = flag.Int("recovery-puts", 6, "puts of each tenant in half an hour, in the scenario day-of-writes")
	// The default follows a published listing at Amazon, which passed ten million markers in 32 s.
	recoveryMarkerTime = flag.Duration("recovery-marker-time", 170*time.Millisecond,
		"time that a listing takes to pass the 52,000 delete markers of a day, in that scenario")
)

const (
	// A day leaves sortingsPerDay objects in the folder of a busy keyspace, and three busy nodes
	// upload packsPerSorting packs between two sortings.
	sortingsPerDay  = 48
	packsPerSorting = 1080
)

// testDayOfWrites loses two nodes of three, which have taken a day of writes for every tenant
// since its base. The survivor has none of those, so all come from the backup, which is in a
// versioned bucket with a month of history.
//
// No test can wait for a day, so this one puts the writes into the bucket itself, as the nodes
// would have stored them. The nodes then make their inventory from that.
func testDayOfWrites(t *testing.T) {
	s3 := startOldBucket(t)
	l := startEmptyTenants(t, newTestCluster(t, "", 3), *recoveryTenants)
	l.stage("back them up, and sort the backup", func() { l.backUpTo(s3) })
	day := newMadeUpDay(l, s3)
	l.stage("add a day of sorted writes", day.storeSorted)
	l.stage("audit the backup", day.awaitInventory)
	l.gone, l.survivors = []int{2, 3}, []int{1}
	l.Kill(l.gone...)
	l.stage("add half an hour of packs", day.storePacks)
	l.connect(l.survivors)
	s3.markerTime = *recoveryMarkerTime
	s3.growOld()

	survivor := l.nodes[0].Pid()
	commandBefore, survivorBefore := cpuTimeOfChildren(t), cpuTimeOf(t, survivor)
	l.stage("THE COMMAND", func() {
		_, err := l.Run(t.Context(), l.recoverArgs()...)
		must(t, err)
	})
	t.Logf("%6.1f s  of CPU time in the command", (cpuTimeOfChildren(t) - commandBefore).Seconds())
	t.Logf("%6.1f s  of CPU time in the survivor", (cpuTimeOf(t, survivor) - survivorBefore).Seconds())
	t.Logf("          %v, among them %v from the %d packs of %.2f MiB",
		&s3.downloads, &s3.packDownloads, day.packs, float64(day.packBytes)/(1<<20))
	t.Logf("          %d listings have passed all delete markers", s3.wholeListings.Load())
	s3.logRequests("during the recovery")

	l.stage(fmt.Sprintf("check the %d keys of each tenant, and write", len(l.tenants[0].revisions)), func() {
		l.each(l.tenants, func(w *witness, ctx context.Context) error {
			put, err := pb.NewKVClient(w.conn).Put(ctx, &pb.PutRequest{Key: []byte("after")})
			if err == nil && put.Header.Revision <= w.last {
				err = errRevisionFell
			}
			return errors.Join(err, w.verifyKeys(ctx))
		})
	})
}

// cpuTimeOfChildren returns the CPU time of the child processes that have ended.
func cpuTimeOfChildren(t *testing.T) time.Duration {
	var usage syscall.Rusage
	must(t, syscall.Getrusage(syscall.RUSAGE_CHILDREN, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// cpuTimeOf returns the CPU time of a running process, which Linux counts in hundredths of a
// second.
func cpuTimeOf(t *testing.T, pid int) (total time.Duration) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	must(t, err)
	afterName := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	for _, field := range afterName[11:13] { // the time in user mode, and in the kernel
		ticks, err := strconv.Atoi(field)
		must(t, err)
		total += time.Duration(ticks) * 10 * time.Millisecond
	}
	return total
}

// These types are the index of a backup's object, as internal/format/FORMAT.md describes it.
type (
	storedExtent struct {
		Kind                  uint8
		Group                 wire.GroupID
		Name                  string `max:"name"`
		From, To              wire.Index
		Revision, First, Last int64
	}
	storedSection struct {
		Extent    storedExtent
		Encrypted bool
		Length    int64
		Sum       [sha256.Size]byte
	}
	storedIndex struct {
		Timeline wire.ClusterID
		Sections []storedSection
	}
)

var storedCodec = formatrecord.Codec{Limits: formatrecord.Limits{"name": 63}}

// madeUpSection is an encoded run of a tenant's commands.
type madeUpSection struct {
	extent  storedExtent
	content []byte
}

// madeUpDay continues the backups of empty tenants with puts that no node has seen.
type madeUpDay struct {
	*loss
	s3         *oldBucket
	timeline   wire.ClusterID
	recipient  age.Recipient
	compressor *zstd.Encoder
	// ends has the last extent of each tenant, in the order of loss.tenants.
	ends             []storedExtent
	packs, packBytes int
}

func newMadeUpDay(l *loss, s3 *oldBucket) *madeUpDay {
	d := &madeUpDay{loss: l, s3: s3}
	var err error
	//lint:ignore SA1019 It is a key of package agetest.
	d.recipient, err = age.ParseX25519Recipient(l.recipient)
	must(l.t, err)
	d.compressor, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest))
	must(l.t, err)

	// The key of an object is TIMELINE/keyspaces/NAME/GROUP/KIND-FROM-TO-REVISION-FIRST-LAST.
	ends := map[string]storedExtent{}
	for _, key := range d.keys("/keyspaces/") {
		var timeline, kind string
		var e storedExtent
		folders := strings.Split(key, "/")
		words := folders[0] + " " + folders[3] + " " + strings.ReplaceAll(folders[4], "-", " ")
		_, err := fmt.Sscan(words, &timeline, &e.Group, &kind, &e.From, &e.To, &e.Revision)
		must(l.t, errors.Join(err, errorOf(hex.Decode(d.timeline[:], []byte(timeline)))))
		e.Name = folders[2]
		if e.To >= ends[e.Name].To {
			ends[e.Name] = e
		}
	}
	for _, w := range l.tenants {
		d.ends = append(d.ends, ends[w.name])
	}
	return d
}

// keys returns the keys in the bucket that contain part.
func (d *madeUpDay) keys(part string) (keys []string) {
	objects, err := d.s3.store.ListBucket(oldBucketName, nil, gofakes3.ListBucketPage{})
	must(d.t, err)
	for _, o := range objects.Contents {
		if strings.Contains(o.Key, part) {
			keys = append(keys, o.Key)
		}
	}
	return keys
}

// next returns the next puts of the tenant i, and makes its witness expect them.
func (d *madeUpDay) next(i, puts int) (madeUpSection, error) {
	const kindChanges, term = 2, 1
	e, w, now := &d.ends[i], d.tenants[i], time.Now().UnixMilli()
	e.Kind, e.From, e.First, e.Last = kindChanges, e.To, now, now

	// A command's index and time are stored as differences from those of the previous one.
	var commands []byte
	indexStep, timeStep := uint64(e.From+1), now
	for range puts {
		e.To++
		e.Revision++
		key := fmt.Sprint("app/key/", e.Revision)
		w.revisions[key], w.last = e.Revision, e.Revision
		request := mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, []byte(key)), 2, []byte(key))
		command := mvccwire.AppendTime(mvccwire.Request(mvccwire.OpPut, request), now)
		commands = binary.AppendUvarint(commands, indexStep)
		commands = binary.AppendUvarint(commands, term)
		commands = binary.AppendVarint(commands, timeStep)
		commands = binary.AppendUvarint(commands, uint64(len(command)))
		commands = append(commands, command...)
		indexStep, timeStep = 1, 0
	}

	var content bytes.Buffer
	encrypted, err := age.Encrypt(&content, d.recipient)
	if err != nil {
		return madeUpSection{}, err
	}
	_, err = encrypted.Write(d.compressor.EncodeAll(commands, nil))
	err = errors.Join(err, encrypted.Close())
	return madeUpSection{*e, content.Bytes()}, err
}

// store puts an object with the sections below the timeline's folder, and returns its size.
func (d *madeUpDay) store(key string, sections ...madeUpSection) (int, error) {
	var object []byte
	index := storedIndex{Timeline: d.timeline}
	for _, s := range sections {
		object = append(object, s.content...)
		index.Sections = append(index.Sections,
			storedSection{s.extent, true, int64(len(s.content)), sha256.Sum256(s.content)})
	}
	encoded := storedCodec.Marshal(&index)
	sum := sha256.Sum256(encoded)
	object = slices.Concat(object, encoded, sum[:])
	object = binary.BigEndian.AppendUint32(object, uint32(len(encoded)))
	object = append(object, "FLBK\x01"...)

	headers := map[string]string{"Last-Modified": time.Now().UTC().Format(http.TimeFormat)}
	key = d.timeline.String() + "/" + key
	_, err := d.s3.store.PutObject(oldBucketName, key, headers, bytes.NewReader(object), int64(len(object)), nil)
	return len(object), err
}

// storeSorted adds the objects that the sortings of a day leave in each tenant's folder.
func (d *madeUpDay) storeSorted() {
	must(d.t, inParallel(runtime.NumCPU(), len(d.tenants), func(i int) error {
		for range sortingsPerDay {
			s, err := d.next(i, *recoveryPuts)
			if err != nil {
				return err
			}
			e := s.extent
			key := fmt.Sprintf("keyspaces/%s/%d/changes-%d-%d-%d-%d-%d",
				e.Name, e.Group, e.From, e.To, e.Revision, e.First, e.Last)
			if _, err := d.store(key, s); err != nil {
				return err
			}
		}
		return nil
	}))
}

// awaitInventory has the nodes audit the backup, until its inventory has the made-up objects. An
// earlier audit may still be under way, so it waits for the watermarks of two.
func (d *madeUpDay) awaitInventory() {
	for range 2 {
		earlier := d.keys("/whole/")
		d.configureBackup(d.s3.flags(backup.DefaultKeep)...)
		d.await("the backup is audited", func(context.Context) error {
			now := d.keys("/whole/")
			if len(now) == 0 || slices.Contains(earlier, now[0]) {
				return errors.New("it has no new watermarks")
			}
			return nil
		})
	}
}

// storePacks adds the packs that are waiting just before a sorting. Each put is in another pack.
func (d *madeUpDay) storePacks() {
	packs := make([][]madeUpSection, packsPerSorting)
	for i := range d.tenants {
		for put := range *recoveryPuts {
			s, err := d.next(i, 1)
			must(d.t, err)
			at := (put*len(d.tenants) + i) * packsPerSorting / (*recoveryPuts * len(d.tenants))
			packs[at] = append(packs[at], s)
		}
	}
	now := time.Now().UnixMilli()
	for i, sections := range packs {
		if len(sections) > 0 {
			size, err := d.store(fmt.Sprintf("packs/%013d-%d-%08d", now, d.gone[i%2], i), sections...)
			must(d.t, err)
			d.packs++
			d.packBytes += size
		}
	}
}
