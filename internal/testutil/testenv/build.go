package testenv

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// ProgramPackage is the import path of the program flotilla.
const ProgramPackage = "flotilla/cmd/flotilla"

// BuildPackage compiles a main package of this module with the given build tags into the file or
// directory out. An error includes the compiler's output.
//
// `go test` caches a result until a file that the test touched changes, and it does not see the
// files that a child compiler reads. So BuildPackage stats every source file. Otherwise the test
// would pass from the cache after the program has changed.
func BuildPackage(pkg, out string, tags ...string) error {
	with := "-tags=" + strings.Join(tags, ",")
	if _, err := run("build", "-buildvcs=false", "-ldflags=-w", with, "-o", out, pkg); err != nil {
		return err
	}
	sources, err := Sources(pkg, tags...)
	if err != nil {
		return err
	}
	for _, path := range sources {
		if _, err := os.Stat(path); err != nil { // this is what go test takes note of
			return err
		}
	}
	return nil
}

// Sources returns the absolute paths of the files of this module that pkg is built of, go.mod and
// go.sum among them.
func Sources(pkg string, tags ...string) ([]string, error) {
	const files = `{{with .Module}}{{if .Main}}{{.GoMod}}{{"\n"}}{{.Dir}}/go.sum{{"\n"}}` +
		`{{range $.GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{range $.EmbedFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{end}}{{end}}`
	out, err := run("list", "-deps", "-tags="+strings.Join(tags, ","), "-f", files, pkg)
	return strings.Fields(out), err
}

func run(args ...string) (string, error) {
	out, err := exec.Command("go", args...).Output()
	if failed := (*exec.ExitError)(nil); errors.As(err, &failed) {
		return "", fmt.Errorf("go %s: %w\n%s", args[0], err, failed.Stderr)
	}
	return string(out), err
}
