package bundle

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/admin/ops"
)

func TestLargeFilesAreBoundedAndExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l largeFiles
		var cached, refused, late ops.BundleFile
		compressed := make([]byte, MaxCachedBytes/2+1)
		l.first(&cached, compressed)
		l.first(&refused, compressed)
		if cached.Handle == 0 || refused.Problem == "" {
			t.Errorf("the first file has the handle %d, and the second the problem %q", cached.Handle, refused.Problem)
		}
		time.Sleep(2 * cachedFileTTL)
		l.next(&late, ops.BundleRequest{Handle: cached.Handle, Offset: partBytes})
		if late.Problem == "" || l.bytes != 0 {
			t.Errorf("%d bytes are still held", l.bytes)
		}
	})
}
