package byteio

import (
	"errors"
	"io"
	"testing"
)

func TestPipeHoldsBackTheEndOfAFailedProducer(t *testing.T) {
	for _, want := range []struct {
		data string
		err  error
	}{{"complete", nil}, {"", errors.New("the checksum is wrong")}} {
		var data []byte
		err := Pipe(func(w io.Writer) error {
			_, _ = io.WriteString(w, "complete")
			return want.err
		}, func(r io.Reader) (err error) {
			data, err = io.ReadAll(r)
			return err
		})
		if string(data) != want.data || !errors.Is(err, want.err) {
			t.Errorf("read %q, %v; want %q, %v", data, err, want.data, want.err)
		}
	}
}
