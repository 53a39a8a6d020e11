package bundle

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"golang.org/x/sync/singleflight"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/record"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

var (
	codec = record.Codec{SkipUnknown: true}
	// fileService is the call by which a node forwards a request for a file to another node. It
	// lets the operator get the files of a node that the operator's machine cannot reach.
	fileService = peerrpc.NewService(
		"flotilla.bundle",
		peerrpc.Record[ops.BundleRequest](&codec),
		peerrpc.Record[ops.BundleFile](&codec),
	)
)

// Source makes the files of one node's debug bundle, on request. It is safe for concurrent use.
//
// A debug bundle is a collection of diagnostic files from the nodes of a cluster. The client first
// asks for the list of files and nodes, and then for each file of each node.
//
// There are two kinds of files. A plain file is made immediately from the node's present state, by
// its function in the field files. A recording is a profile that takes some seconds, and has its
// function in the table timedProfiles. Both kinds are sent compressed. A file that is too large for
// one reply is kept in the field large, and the first reply has a handle by which the client asks
// for the further parts.
type Source struct {
	ctx   context.Context
	host  *flotilla.Host
	files map[string]func() ([]byte, error)
	// inFlight merges concurrent requests for a plain file. If making the file hangs, repeated
	// requests then cost only one goroutine.
	inFlight singleflight.Group
	large    largeFiles
}

// NewSource returns the Source of a node, and makes it answer the requests that peers forward.
// documents adds files: for each key NAME, the result of its function becomes the file NAME.json.
// metrics may be nil. Recordings are cut short when ctx ends.
func NewSource(
	ctx context.Context,
	host *flotilla.Host,
	metrics prometheus.Gatherer,
	documents map[string]func() any,
) *Source {
	started := time.Now().UTC()
	// The second argument of profile is pprof's debug level: 1 gives text, and 0 the binary format.
	s := &Source{ctx: ctx, host: host, files: map[string]func() ([]byte, error){
		"goroutines.txt": profile("goroutine", 1), "heap.pprof": profile("heap", 0),
		"settings.json": func() ([]byte, error) { return RedactedJSON(settingsOf(host.View())) },
		"process.json": func() ([]byte, error) {
			return RedactedJSON(map[string]any{
				"time":       time.Now().UTC(),
				"started":    started,
				"go":         runtime.Version(),
				"os":         runtime.GOOS,
				"arch":       runtime.GOARCH,
				"cpus":       runtime.NumCPU(),
				"gomaxprocs": runtime.GOMAXPROCS(0),
			})
		},
	}}
	if metrics != nil {
		s.files["metrics.txt"] = func() ([]byte, error) { return metricsText(metrics) }
	}

	for name, document := range documents {
		s.files[name+".json"] = func() ([]byte, error) { return RedactedJSON(document()) }
	}
	fileService.Serve(host, func(ctx context.Context, _ wire.NodeID, q ops.BundleRequest) (ops.BundleFile, error) {
		return s.answerLocally(ctx, q), nil
	})
	return s
}

// Answer handles the administrative operation ops.DebugBundle, and forwards it if it names another
// node. It reports a failure in the answer's Problem and not as an error, so that the client does
// not try again.
func (s *Source) Answer(ctx context.Context, q ops.BundleRequest) ops.BundleFile {
	if q.Node == wire.NoNode || q.Node == s.host.NodeID() {
		return s.answerLocally(ctx, q)
	}
	f, err := fileService.Call(ctx, s.host, q.Node, q)
	if err != nil {
		f.Problem = textutil.Redact(err.Error())
	}
	return f
}

// answerLocally answers one of three requests about this node: for the next part of a large file
// (q.Handle is set), for the list of files and nodes (q.File is empty), or for a file.
func (s *Source) answerLocally(ctx context.Context, q ops.BundleRequest) ops.BundleFile {
	f := ops.BundleFile{Node: s.host.NodeID()}
	if q.Handle != 0 {
		s.large.next(&f, q)
		return f
	}
	if q.File == "" {
		f.Files = slices.Sorted(maps.Keys(s.files))
		f.Recordings = slices.Sorted(maps.Keys(timedProfiles))
		for _, n := range s.host.View().Topology.Nodes {
			if n.State != catalog.NodeRemoved {
				f.Nodes = append(f.Nodes, ops.BundleNode{ID: n.ID, Address: n.Addr})
			}
		}
		return f
	}

	// Find the function that makes the file. Concurrent requests for a file share one call of it.
	// For a plain file they share it within this node. For a recording they share it within the
	// whole process, which may run several nodes but has only one profiler.
	generate, shared := s.files[q.File], &s.inFlight
	if record := timedProfiles[q.File]; record != nil {
		length := min(time.Duration(q.ProfileMS)*time.Millisecond, MaxProfile)
		generate = func() ([]byte, error) { return record(s.ctx, length) }
		shared = &profilesInFlight
	}
	if generate == nil {
		f.Problem = "the node has no such file"
		return f
	}

	select {
	case result := <-shared.DoChan(q.File, func() (any, error) { return compress(generate) }):
		// Put the file into f, or its first part and a handle if it is large.
		s.large.first(&f, result.Val.([]byte))
		if result.Err != nil {
			f.Problem = textutil.Redact(result.Err.Error())
		}
	case <-ctx.Done():
		f.Problem = "the node has not finished it in time"
	}
	return f
}

// compress calls generate and compresses the result. A panic in generate becomes an error. Like
// generate, compress may return both a part of the file and an error.
func compress(generate func() ([]byte, error)) ([]byte, error) {
	var content []byte
	err := guard.Catch(func() (err error) {
		content, err = generate()
		return err
	})
	if len(content) == 0 {
		return nil, err
	}
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	_, _ = z.Write(content) // a Buffer never fails
	_ = z.Close()
	return b.Bytes(), err
}

// metricsText returns the metrics in the text format of Prometheus.
func metricsText(from prometheus.Gatherer) ([]byte, error) {
	var b bytes.Buffer
	families, err := from.Gather()
	for _, family := range families {
		_, failure := expfmt.MetricFamilyToText(&b, family)
		err = errors.Join(err, failure)
	}
	return b.Bytes(), err
}

// settingsOf returns the settings of the cluster and of each keyspace, as one node's catalog v has
// them. Each node reports its own, because the catalogs may differ while group 0 has no quorum.
func settingsOf(v *catalog.View) map[string]any {
	type keyspace struct {
		Settings   map[string]string `json:"settings"`
		TrustedCAs int               `json:"trusted_cas"`
		Open       bool              `json:"open"`
		Suspended  bool              `json:"suspended"`
	}
	keyspaces := map[string]keyspace{}
	for g := range v.Live() {
		if g.Name != "" {
			keyspaces[g.Name] = keyspace{
				steward.SettingsOf(v, g), len(g.Access.Authorities), g.Access.Open, g.Access.Suspended,
			}
		}
	}

	meta, _ := v.FindGroup(wire.MetadataGroup)
	return map[string]any{
		"applied_index": v.Applied,
		"upgrade_level": v.Level(),
		"cluster":       steward.SettingsOf(v, &meta),
		"backup":        v.Backup(),
		"keyspaces":     keyspaces,
		"standby":       v.Standby(),
	}
}
