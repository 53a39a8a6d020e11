package guard

import (
	"io"
	"io/fs"
	"runtime"
	"testing"
)

func TestCall(t *testing.T) {
	for name, f := range map[string]func() error{
		"panic": func() error { panic("boom") },
		"Goexit": func() error {
			runtime.Goexit()
			return nil
		},
		"nil pointer": func() error { return (*fs.PathError)(nil) },
	} {
		if err := Call(f); !Aborted(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
	for _, want := range []error{nil, io.EOF} {
		if err := Call(func() error { return want }); err != want {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}
