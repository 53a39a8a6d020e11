package byteio

import (
	"errors"
	"io"
	"os"
	"time"
)

const (
	// patienceSteps is how often within its patience WritePatiently looks for progress.
	patienceSteps = 10
	// minProgress is the bytes that count as progress. A path that carries fewer cannot keep a QUIC
	// connection alive, so only a reader that trickles on purpose stays below it.
	minProgress = 2 << 10
)

// DeadlineWriter is a stream that can be written to again after a write has met its deadline.
type DeadlineWriter interface {
	io.Writer
	SetWriteDeadline(time.Time) error
}

// WritePatiently writes b, however long that takes. It fails with the stream's timeout once the
// stream has made no progress for the duration patience.
func WritePatiently(to DeadlineWriter, b []byte, patience time.Duration) error {
	for stillSteps, taken := 0, 0; len(b) > 0; {
		if err := to.SetWriteDeadline(time.Now().Add(patience / patienceSteps)); err != nil {
			return err
		}
		n, err := to.Write(b)
		b = b[n:]
		stillSteps++
		taken += n
		if taken >= minProgress {
			stillSteps, taken = 0, 0
		}
		if err != nil && (stillSteps == patienceSteps || !errors.Is(err, os.ErrDeadlineExceeded)) {
			return err
		}
	}
	return nil
}
