//go:build integration

package stages

import (
	"cmp"
	"testing"

	"flotilla/internal/format/stage"
	"flotilla/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.SaveCPU()
	m.Run()
}

// outcome is what an operation has been seen to do. The operations check each word in full.
type outcome string

const (
	// The command changes nothing. It finds no such keyspace, refuses, or succeeds.
	unknown outcome = "finds no keyspace"
	refused outcome = "is refused"
	same    outcome = "leaves it as it is"

	// The cluster no longer has it. If it has had its name, the backup has all its keys.
	gone outcome = "removes it"
	// The keyspace is gone from the cluster, and so are its keys from the backup.
	erased outcome = "removes it, also from the backup"
	// The deletion succeeds, and ends once the backup is back and has all its keys.
	waits outcome = "ends with the outage of the backup"
	// The keyspace has all its keys, and no longer expires.
	kept outcome = "keeps it for good"

	// A live keyspace has its name, fence, revisions, leases and users, and is backed up.
	revived outcome = "puts a live copy in its place"
	// Another group has its name, and it is set aside with all its keys.
	swapped outcome = "replaces it"
	// Its name was free, and a keyspace with the restored state has it now.
	created outcome = "takes the free name"

	// A new keyspace has all its keys, or those that the backup has got. It is not changed itself.
	allKeys outcome = "gives all keys"
	oldKeys outcome = "gives the keys of before the outage"
	noCopy  outcome = "gives no copy"
	hasCopy outcome = "gives a copy that follows it"
)

// operations are the columns of the table.
var operations = [...]struct {
	name string
	// nodes is the least size of the cluster.
	nodes int
	run   func(*scene) outcome
}{
	{"delete", 1, (*scene).delete},
	{"resume", 1, (*scene).resume},
	{"restore over it", 1, (*scene).restoreOver},
	{"restore from it", 1, (*scene).restoreFrom},
	{"copy", 1, (*scene).copy},
	{"recover", 3, (*scene).recover},
	{"standby", 1, (*scene).standby},
	{"retention", 1, (*scene).retention},
}

// table says what each operation does at each stage. A command names the keyspace as it is called
// at that stage. The rows are staged like this:
//   - none: no keyspace has ever had the name.
//   - importing: the node that imports has died. A recovery counts it among the lost.
//   - building, abandoned: a restore in place has stopped before its swap.
//   - deleting: the backup has an outage, and lacks the last write.
var table = map[stage.Stage][len(operations)]outcome{
	// delete, resume, restore over it, restore from it, copy, recover, standby, retention
	stage.None:      {unknown, unknown, created, unknown, unknown, same, noCopy, same},
	stage.Importing: {gone, unknown, refused, unknown, unknown, gone, noCopy, same},
	stage.Building:  {gone, revived, refused, unknown, allKeys, same, noCopy, erased},
	stage.Abandoned: {gone, revived, refused, unknown, allKeys, same, noCopy, same},
	stage.Live:      {gone, same, swapped, allKeys, allKeys, same, hasCopy, same},
	stage.Replaced:  {gone, revived, refused, allKeys, allKeys, kept, noCopy, erased},
	stage.Kept:      {gone, revived, refused, allKeys, allKeys, same, noCopy, same},
	stage.Deleting:  {waits, revived, refused, oldKeys, allKeys, kept, noCopy, waits},
	stage.Deleted:   {unknown, unknown, created, allKeys, unknown, same, noCopy, erased},
}

// allStages returns the stages that a keyspace can have in a cluster that serves.
func allStages() []stage.Stage {
	all := []stage.Stage{stage.None}
	for n := uint64(1); stage.OfNumber(n) != stage.None; n++ {
		if at := stage.OfNumber(n); at != stage.Resumed {
			all = append(all, at)
		}
	}
	return all
}

func TestTableOfStagesAndOperations(t *testing.T) {
	for _, at := range allStages() {
		for column, operation := range operations {
			t.Run(cmp.Or(at.String(), "none")+"/"+operation.name, func(t *testing.T) {
				want := table[at][column]
				if want == "" {
					t.Fatal("the table does not say what happens")
				}
				play(t, setting{stage: at, nodes: operation.nodes, isFenced: want == revived}, func(s *scene) {
					got := operation.run(s)
					if got != want {
						s.t.Errorf("it %s, but the table says that it %s", got, want)
					}
				})
			})
		}
	}
}
