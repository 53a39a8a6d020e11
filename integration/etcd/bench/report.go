package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"slices"

	"flotilla/integration/etcd/bench/bars"
	"flotilla/internal/util/latency"
)

var jsonFile = flag.String("json", "", "`file` for the figures, with an absolute path; its rows of other loads stay")

// This file saves the results of benchmarks in the JSON file that the flag -json names. The file
// has one row for each thing that was measured, such as etcd under the load put-100. A run replaces
// only the rows that it has measured, so the file can be filled by several runs.

// sample holds the figures that one round of a benchmark has measured, by name, such as "p99 ms".
type sample map[string]float64

// subject says what was measured: which system, in which scenario, and under which load.
type subject struct {
	Scenario string
	Load     string `json:",omitempty"`
	Setting  string `json:",omitempty"` // what differs from the defaults, as a chart's label
	Tenants  int    `json:",omitempty"`
	Active   int    `json:",omitempty"` // how many of the tenants get the load
	System   string
}

// row is an element of the list in the JSON file. It has the samples of one subject, and the median
// and the mean of each figure over those samples. Machine describes the computer that ran the
// benchmark.
type row struct {
	subject
	Machine string
	Median  sample
	Mean    sample `json:",omitempty"`
	Samples []sample
}

func newRow(of subject, samples []sample) row {
	machine := fmt.Sprintf(
		"%d cores, %s/%s, %s",
		runtime.GOMAXPROCS(0),
		runtime.GOOS,
		runtime.GOARCH,
		runtime.Version(),
	)
	r := row{subject: of, Machine: machine, Median: sample{}, Mean: sample{}, Samples: samples}
	for name := range samples[0] {
		var values []float64
		for _, s := range samples {
			values = append(values, s[name])
			r.Mean[name] += s[name] / float64(len(samples))
		}
		r.Median[name] = latency.Quantile(values, 0.5)
	}
	return r
}

// The names of the figures that charts and tables show.
const (
	rateName         = "per second"
	medianName       = "median ms"
	p99Name          = "p99 ms"
	slowestName      = "slowest ms"
	secondsName      = "seconds"
	coresName        = "nodes' cores"
	cpuName          = "nodes' CPU µs"
	clientCoresName  = "client's cores"
	anonymousName    = "anonymous MiB"
	proportionalName = "proportional MiB"
	syncsName        = "syncs per second"
	writtenName      = "written KiB per second"
	deviceName       = "device's written KiB per second"
	failedName       = "failed"
	saturatedName    = "saturated" // 1 if the system could not keep up with the requests
)

// text formats the named figure, or returns a dash if it was not measured.
func (s sample) text(name string) string {
	if value, ok := s[name]; ok {
		return bars.Number(value)
	}
	return "-"
}

// sample converts r, an array of figures that is indexed by constants such as p99, to a sample.
func (r result) sample() sample {
	return sample{
		rateName:          r[perSecond],
		medianName:        r[p50],
		p99Name:           r[p99],
		"p99.9 ms":        r[p999],
		coresName:         r[cores],
		cpuName:           r[cpuPerOp],
		"client's CPU µs": r[clientCPUPerOp],
		anonymousName:     r[anonymous],
		"written MiB":     r[written],
	}
}

// readRows reads the rows of a JSON file. It returns none if the file does not exist yet.
func readRows(file string) (rows []row, err error) {
	encoded, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(encoded, &rows)
	}
	if err != nil {
		return nil, fmt.Errorf("read the figures in %s: %w", file, err)
	}
	return rows, nil
}

// record adds a row for the subject to the file that -json names, or replaces the subject's row. It
// writes the file immediately, so that a later failure in a long run does not lose the row.
func record(of subject, samples ...sample) error {
	if *jsonFile == "" {
		return nil
	}
	rows, err := readRows(*jsonFile)
	if err != nil {
		return err
	}

	added := newRow(of, samples)
	if i := slices.IndexFunc(rows, func(r row) bool { return r.subject == of }); i >= 0 {
		rows[i] = added
	} else {
		rows = append(rows, added)
	}

	encoded, err := json.MarshalIndent(rows, "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(*jsonFile, append(encoded, '\n'), 0o644)
}
