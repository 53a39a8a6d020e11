package fileutil_test

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/sys/fileutil"
)

func TestCachedReusesOnlyAFreshAnswerOfPlenty(t *testing.T) {
	const reserve = 100
	const plenty = reserve + fileutil.PlentyBytes
	for name, c := range map[string]struct {
		free  int64
		err   error
		pause time.Duration
		dir   string
		asks  int
	}{
		"plenty":            {free: plenty, dir: "a", asks: 1},
		"near the reserve":  {free: plenty - 1, dir: "a", asks: 2},
		"old":               {free: plenty, pause: fileutil.CacheTime, dir: "a", asks: 2},
		"another directory": {free: plenty, dir: "b", asks: 2},
		"error":             {free: plenty, err: io.EOF, dir: "a", asks: 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			asks := 0
			ask := fileutil.CachedFreeSpace(func(string) (int64, error) {
				asks++
				return c.free, c.err
			}, reserve)
			_, _ = ask("a")
			time.Sleep(c.pause)
			if free, err := ask(c.dir); free != c.free || !errors.Is(err, c.err) || asks != c.asks {
				t.Errorf("%s: %d, %v after %d asks; want %d, %v after %d", name, free, err, asks, c.free, c.err, c.asks)
			}
		})
	}
}
