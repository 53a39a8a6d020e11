package fileutil

import (
	"io/fs"
	"testing"
)

func TestWhoMayRead(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	service, person := account{999, 999}, account{501, 20}
	for name, c := range map[string]struct {
		mode       fs.FileMode
		file, self account
		ok         bool
	}{
		"owner only":              {0o600, person, person, true},
		"Kubernetes with fsGroup": {0o440, account{0, 2000}, service, true},
		"systemd credential":      {0o440, account{0, 0}, service, true},
		"granted by root":         {0o640, account{0, 998}, account{999, 998}, true},
		"private group":           {0o640, service, service, true},
		"group of all staff":      {0o640, person, person, false},
		"foreign group":           {0o640, account{0, 33}, account{0, 0}, false},
		"group writes":            {0o660, account{0, 2000}, service, false},
		"everybody reads":         {0o644, account{0, 2000}, service, false},
	} {
		if err := check(c.mode, c.file, c.self, []int{2000}); (err == nil) != c.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestWritableVolumeOfAPod(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
	for _, c := range []struct {
		mode fs.FileMode
		file account
		ok   bool
	}{
		{0o660, account{999, 2000}, true},
		{0o660, account{0, 2000}, true},
		{0o660, account{999, 33}, false},
		{0o664, account{999, 2000}, false},
	} {
		if err := check(c.mode, c.file, account{999, 999}, []int{2000}); (err == nil) != c.ok {
			t.Errorf("%v: %v", c, err)
		}
	}
}
