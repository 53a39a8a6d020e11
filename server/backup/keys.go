package backup

import (
	"crypto/rand"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/raft/wire"
)

// clustersFolder has an object for each cluster that ships to the bucket. It is named by the
// cluster's id, and holds its name.
const clustersFolder = "clusters/"

// kindNames has the word for each kind in keys.
var kindNames = []string{
	kindBase:     "base",
	kindChanges:  "changes",
	kindSnapshot: "snapshot",
	kindEnded:    "ended",
	kindBegan:    "began",
}

func packsFolder(c wire.ClusterID) string { return c.String() + "/packs/" }

// keyspacesFolder has a folder for each name, and in it one for each group that has had the name.
// Without a name it is that of all.
func keyspacesFolder(c wire.ClusterID, name string) string {
	return path.Join(c.String(), "keyspaces", name) + "/"
}

// groupsFolder has a folder for each group that is not a keyspace.
func groupsFolder(c wire.ClusterID) string { return c.String() + "/groups/" }

// forksFolder has a marker object once the cluster has been found to have another history than
// its folder.
func forksFolder(c wire.ClusterID) string { return c.String() + "/forks/" }

// recoveriesFolder has a marker object for each recovery of group 0 that has lost nothing which the
// folder has.
func recoveriesFolder(c wire.ClusterID) string { return c.String() + "/recoveries/" }

// packKey begins with the time, so that packs are listed in their order.
func packKey(c wire.ClusterID, node wire.NodeID, now time.Time) string {
	return fmt.Sprintf("%s%013d-%d-%s", packsFolder(c), now.UnixMilli(), node, strings.ToLower(rand.Text()[:8]))
}

// packTime returns the time in the key of a pack, in Unix milliseconds. It reports false if the key
// is no pack's.
func packTime(key string) (int64, bool) {
	parts := strings.Split(path.Base(key), "-")
	ms, err := strconv.ParseInt(parts[0], 10, 64)
	return ms, err == nil && len(parts) == 3
}

// key names the object that has e and nothing else. It encodes all of e, so a listing shows what
// can be restored.
func (e extent) key(c wire.ClusterID) string {
	folder := groupsFolder(c)
	if e.Name != "" {
		folder = keyspacesFolder(c, e.Name)
	}
	return fmt.Sprintf(
		"%s%d/%s-%d-%d-%d-%d-%d",
		folder,
		e.Group,
		kindNames[e.Kind],
		e.From,
		e.To,
		e.Revision,
		e.First,
		e.Last,
	)
}

// parseKey is the reverse of extent.key. It reports false for any other key, such as that of a file
// which somebody has put there.
func parseKey(c wire.ClusterID, key string) (e extent, ok bool) {
	folders := strings.Split(key, "/")
	fields := strings.Split(folders[len(folders)-1], "-")
	at := slices.Index(kindNames, fields[0])
	if len(folders) < 4 || len(fields) != 6 || at <= 0 {
		return e, false
	}
	if len(folders) == 5 {
		e.Name = folders[2]
	}

	number := func(text string) int64 {
		n, _ := strconv.ParseInt(text, 10, 64) // a wrong one gives another key
		return n
	}
	e.Kind, e.Group = kind(at), wire.GroupID(number(folders[len(folders)-2]))
	e.From, e.To, e.Revision = wire.Index(number(fields[1])), wire.Index(number(fields[2])), number(fields[3])
	e.First, e.Last = number(fields[4]), number(fields[5])
	return e, e.key(c) == key
}
