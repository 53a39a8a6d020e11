package bundle

import (
	"testing"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/testenv"
)

func TestLargeFilesAreBoundedAndExpire(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var l largeFiles
		var held, refused, late ops.BundleFile
		packed := make([]byte, MaxHeld/2+1)
		l.first(&held, packed)
		if l.first(&refused, packed); held.Handle == 0 || refused.Problem == "" {
			t.Errorf("the first file has the handle %d, and the second the problem %q", held.Handle, refused.Problem)
		}
		time.Sleep(2 * heldFileTTL)
		if l.next(&late, ops.BundleRequest{Handle: held.Handle, Offset: partBytes}); late.Problem == "" || l.bytes != 0 {
			t.Errorf("%d bytes are still held", l.bytes)
		}
	})
}
