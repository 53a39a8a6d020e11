// Command record runs released programs on loopback, and stores what they leave behind as a fixture
// of package released. scripts/fixtures.sh builds those programs and runs it. It needs Linux.
//
//	record -release 8 -program OLD [-then NEWER] [-revoke-node] ARCHIVE
//	record -release 8 -program OLD -embedder ARCHIVE
//	record -release 10 -program OLD -standby ARCHIVE
package main

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"os"
	"path/filepath"
	"time"

	"flotilla/integration/released"
	"flotilla/internal/testutil/poll"
)

var (
	release    = flag.Int("release", 0, "the N of the release 0.N that founds the cluster, which is also its upgrade level")
	program    = flag.String("program", "", "the absolute path of that release's program")
	then       = flag.String("then", "", "that of a later release, which takes over halfway without finalizing")
	revokeNode = flag.Bool("revoke-node", false, "revoke the certificate of node 3")
	embedder   = flag.Bool("embedder", false, "the program is the release's integration/versions/program")
	ofStandby  = flag.Bool("standby", false, "record a standby with an encrypted backup, and its source")
)

// patience bounds each wait, generously enough for a starved machine.
const patience = 3 * time.Minute

func main() {
	flag.Parse()
	if flag.NArg() != 1 || *release == 0 || *program == "" {
		flag.Usage()
		os.Exit(2)
	}
	archive := get(filepath.Abs(flag.Arg(0)))
	work := get(os.MkdirTemp("", "fixture"))
	log.SetFlags(0)
	log.SetPrefix("record (files and logs are in " + work + "): ")
	// All paths are relative to the fixture, so that it names no folder of this machine.
	must(os.Mkdir(filepath.Join(work, "fixture"), 0o700))
	must(os.Chdir(filepath.Join(work, "fixture")))

	record := recordCluster
	switch {
	case *embedder:
		record = recordEmbedder
	case *ofStandby:
		record = recordStandby
	}
	expected := record()
	expected.Level, expected.Ended = *release, time.Now().UTC()
	must(os.WriteFile(released.ExpectedFile, get(json.MarshalIndent(expected, "", "\t")), 0o600))
	must(released.Pack(".", archive))
	must(os.RemoveAll(work))
}

// must ends the program after an error, and the nodes end with it.
func must(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func get[T any](v T, err error) T {
	must(err)
	return v
}

// until repeats try until it succeeds.
func until(try func(context.Context) error) {
	must(poll.Every(500*time.Millisecond).For(patience).Retry(context.Background(), try))
}

// logOf returns the path of a node's log, which is outside the fixture.
func logOf(site string, id int) string { return filepath.Join("..", site+released.NodeDir(id)+".log") }
