package repocheck_test

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// reflectiveFunction matches the linker's mark on a function that may look up any method.
var reflectiveFunction = regexp.MustCompile(`(?m)^(.+) <ReflectMethod> -> `)

// The linker keeps every exported method of a program if any reachable function looks up a method
// by a name that is not a constant. That would add megabytes to each program that embeds a node.
func TestLinkerDropsTheUnusedMethodsOfAnEmbedder(t *testing.T) {
	build := []string{"build", "-buildvcs=false", "-ldflags=-s -dumpdep", "-o", os.DevNull, "./examples/service"}
	out, err := exec.CommandContext(t.Context(), "go", build...).CombinedOutput()
	if err != nil || !strings.Contains(string(out), " -> flotilla/internal/host.Open\n") {
		t.Fatalf("the linker does not list the program's symbols: %v\n%.2000s", err, out)
	}
	if found := reflectiveFunction.FindSubmatch(out); found != nil {
		t.Errorf("%s looks up a method by a name that is not a constant", found[1])
	}
}
