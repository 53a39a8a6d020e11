package keyspaces

import (
	"context"
	"errors"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// Automatic compaction discards the history that is older than a keyspace's retention.
// Revisions carry no time, so the node's compactor keeps a timeline for each keyspace. A
// timeline is a list of samples, each of which says which revision was current at some time.
// timeline.policy.Age is the keyspace's retention, or 0 if it keeps no history by age.
//
// A node that has no samples must wait a whole retention before it compacts. If it restarts
// more often than that, it would never compact. So a timeline gets older samples from two
// places: from a file (load and save), and from the keyspace's other voters (inheritAges).
//
// Both give ages in place of times, as in "revision 500 is 20 minutes old". An age that is too
// low only delays a compaction, but one that is too high discards history early.

const (
	// agesFile is the name of the file that keeps the timelines over a restart.
	agesFile = "history-ages"
	// saveAgesInterval is the longest time between two saves, unless the file is large. After a
	// crash, the revisions seem younger by up to this much.
	saveAgesInterval = time.Minute
	// agesBytesPerSecond bounds the mean rate at which the file is written.
	agesBytesPerSecond = 64 << 10
	// maxInheriting is the most keyspaces whose ages one call of inheritAges asks for.
	maxInheriting = 512
	// peerTimeout is how long inheritAges, compareFlags and LowestRequestLimits wait for the other
	// nodes.
	peerTimeout = time.Second
)

// agesCodec encodes the file and the messages between nodes. It refuses an age above a century,
// which could overflow a time.Duration.
var agesCodec = record.Codec{Limits: record.Limits{"millis": 100 * 365 * 24 * 3600 * 1000, "groups": maxInheriting}}

type agesRequest struct {
	Groups []flotilla.GroupID `max:"groups"`
}

type keyspaceAges struct {
	Group flotilla.GroupID
	Ages  []revisionAge
}

// storedAges is the content of agesFile. It has a checksum, because a damaged age could discard
// history early.
type storedAges struct {
	Format  uint64
	Cluster wire.ClusterID
	Ages    []byte // an encoded []keyspaceAges
	CRC     uint32
}

// revisionClockFile reads and writes agesFile in dir. SavedAt is the time of the last attempt to
// write it, bytes is the size at that attempt, and failing says that the attempt failed.
type revisionClockFile struct {
	dir     string
	cluster wire.ClusterID
	SavedAt time.Time
	bytes   int
	failing bool
}

// isDue reports whether it is time to save again. step is the shortest time between two
// compactions. A large file is saved less often, to stay within agesBytesPerSecond.
func (f *revisionClockFile) isDue(step time.Duration) bool {
	interval := min(step, saveAgesInterval)
	rateLimit := time.Duration(f.bytes/agesBytesPerSecond) * time.Second
	return time.Since(f.SavedAt) >= max(interval, rateLimit)
}

// read returns the ages in the file. It returns none, and no error, if the file is missing or
// belongs to another cluster.
func (f *revisionClockFile) read() (all []keyspaceAges, err error) {
	b, err := os.ReadFile(filepath.Join(f.dir, agesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	var file storedAges
	if agesCodec.Unmarshal(b, &file) != nil || !file.isIntact() || agesCodec.Unmarshal(file.Ages, &all) != nil {
		return nil, errors.New("it is damaged")
	}
	if file.Cluster != f.cluster {
		return nil, nil
	}
	return all, nil
}

// isIntact reports whether the file has the known format number and the right checksum.
func (file *storedAges) isIntact() bool {
	return file.Format == level.MinServing.Format(agesFile) && file.CRC == crc32.ChecksumIEEE(file.Ages)
}

func (f *revisionClockFile) write(all []keyspaceAges) error {
	ages := agesCodec.Marshal(&all)
	f.SavedAt, f.bytes = time.Now(), len(ages)
	file := storedAges{
		Format:  level.MinServing.Format(agesFile),
		Cluster: f.cluster,
		Ages:    ages,
		CRC:     crc32.ChecksumIEEE(ages),
	}
	return fileutil.WriteAtomic(filepath.Join(f.dir, agesFile), agesCodec.Marshal(&file))
}

// load reads the timelines from the file. It runs before any other use of them.
func (c *compactor) load() {
	all, err := c.file.read()
	if err != nil {
		c.node.log.Warn("the file with the ages of revisions cannot be used, so automatic compaction may come late",
			"file", agesFile, "error", err)
	}
	for _, k := range all {
		c.revisionClocks[k.Group] = new(revisionClock)
		c.revisionClocks[k.Group].mergeOlder(k.Ages, time.Now())
	}
}

// save stores the timelines, unless writing the file again would gain nothing. An outdated file
// does no harm, because it only understates ages.
func (c *compactor) save() {
	if !c.fileIsOutdated() {
		return
	}
	err := c.file.write(c.agesOf(slices.Sorted(maps.Keys(c.revisionClocks))))
	if err != nil && !c.file.failing {
		c.node.log.Warn("the ages of revisions cannot be stored, so automatic compaction may come late after a restart",
			"error", err)
	}
	c.file.failing = err != nil
}

// fileIsOutdated reports whether saving would gain anything. The file allows every compaction that
// a newer file would, if all its samples were already older than their keyspace's retention when it
// was saved. So it is outdated only if some timeline has a sample that was younger then, or that
// was taken later.
func (c *compactor) fileIsOutdated() bool {
	for _, revisionClock := range c.revisionClocks {
		ageWhenSaved := c.file.SavedAt.Sub(revisionClock.newest().at)
		if revisionClock.policy.Age > 0 && ageWhenSaved < revisionClock.policy.Age {
			return true
		}
	}
	return false
}

func (c *compactor) agesOf(groups []flotilla.GroupID) (all []keyspaceAges) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, g := range groups {
		if revisionClock := c.revisionClocks[g]; revisionClock != nil {
			all = append(all, keyspaceAges{g, revisionClock.ages(time.Now())})
		}
	}
	return all
}

// serveAges answers another node's inheritAges.
func (c *compactor) serveAges(_ context.Context, _ flotilla.NodeID, q agesRequest) ([]keyspaceAges, error) {
	return c.agesOf(q.Groups), nil
}

// inheritAges asks the other voters for their samples. It does so once for each new timeline whose
// keyspace has a retention, and then sets timeline.peersAsked. The other voters have older samples
// if the replica has just moved here, or if this node was down.
func (c *compactor) inheritAges() {
	n, peers := c.node, map[flotilla.NodeID]bool{}
	var q agesRequest
	for g, revisionClock := range c.revisionClocks {
		if !revisionClock.peersAsked && revisionClock.policy.Age > 0 && len(q.Groups) < maxInheriting {
			q.Groups = append(q.Groups, g)
			for _, id := range n.votersOf(g) {
				peers[id] = true
			}
		}
	}
	if len(q.Groups) == 0 {
		return
	}

	delete(peers, n.host.NodeID())
	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	replies := agesService.Gather(ctx, n.host, slices.Collect(maps.Keys(peers)), q)
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, g := range q.Groups {
		// If there are peers and none has answered, the next call asks again.
		c.revisionClocks[g].peersAsked = len(replies) > 0 || len(peers) == 0
	}
	for _, reply := range replies {
		for _, k := range reply {
			if revisionClock := c.revisionClocks[k.Group]; revisionClock != nil {
				revisionClock.mergeOlder(k.Ages, time.Now())
			}
		}
	}
}
