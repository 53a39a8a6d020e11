package runtimeutil

import (
	"io/fs"
	"math"
	"testing"
	"testing/fstest"
	"time"
)

func TestMemoryIsTheLowestLimit(t *testing.T) {
	const gib = 1 << 30
	for name, c := range map[string]struct {
		files         map[string]string
		goLimit, want int64
	}{
		"no cgroup":  {want: 3 * gib / 2},
		"GOMEMLIMIT": {goLimit: gib / 4, want: gib / 4},
		"version 2, limited above": {want: gib, files: map[string]string{
			"proc/self/cgroup":             "0::/a/b\n",
			"sys/fs/cgroup/a/b/memory.max": "max\n",
			"sys/fs/cgroup/a/memory.max":   "1073741824\n",
		}},
		"version 1, in a container": {want: gib, files: map[string]string{
			"proc/self/cgroup":                           "5:cpu,cpuacct:/x\n4:memory:/docker/x\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "1073741824\n",
		}},
		"version 1, unlimited": {want: 3 * gib / 2, files: map[string]string{
			"proc/self/cgroup": "4:memory:/\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n",
		}},
	} {
		root := fstest.MapFS{}
		for name, text := range c.files {
			root[name] = &fstest.MapFile{Data: []byte(text)}
		}
		if c.goLimit == 0 {
			c.goLimit = math.MaxInt64
		}
		if got, origin := memory(root, 2*gib, c.goLimit); got != c.want {
			t.Errorf("%s: %d from %s, want %d", name, got, origin, c.want)
		}
	}
}

func TestAnUnreadableLimitIsNotTakenForNone(t *testing.T) {
	for mode, wantFailed := range map[fs.FileMode]bool{0: false, fs.ModeDir: true} {
		root := &checkedFS{FS: fstest.MapFS{
			"proc/self/cgroup":         {Data: []byte("0::/a\n")},
			"sys/fs/cgroup/memory.max": {Data: []byte("1073741824\n"), Mode: mode},
		}}
		memory(root, 0, math.MaxInt64)
		if root.failed != wantFailed {
			t.Errorf("mode %v: failed is %t", mode, root.failed)
		}
	}
}

func TestCPUSaturation(t *testing.T) {
	const ms = time.Millisecond
	var before reading
	for now, want := range map[reading]bool{
		{own: 100 * ms, idle: 100 * ms}: false,
		{own: 20 * ms, idle: 20 * ms}:   true, // other processes take the rest
		// a large machine, of which this process has two
		{own: 190 * ms, idle: 5000 * ms}:              true,
		{own: 100 * ms, idle: -1}:                     false,
		{own: 10 * ms, idle: 5000 * ms, throttled: 1}: true,
	} {
		now.at = before.at.Add(100 * ms)
		if saturated(before, now, 2) != want {
			t.Errorf("%+v: want %t", now, want)
		}
	}
}
