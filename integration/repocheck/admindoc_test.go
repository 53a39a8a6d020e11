package repocheck_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Admin is an alias, for which go doc shows no methods. So its comment lists them, and must keep up
// with package steward.
func TestCommentOfAdminListsItsMethods(t *testing.T) {
	read := func(pattern string) (text string) {
		names, _ := filepath.Glob(pattern)
		for _, name := range names {
			content, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			text += string(content)
		}
		return strings.NewReplacer("wire.", "", "steward.", "").Replace(text)
	}
	comment := read("host_admin.go")
	source := read("internal/host/steward/*.go")

	for _, listed := range regexp.MustCompile(`(?m)^//\t([A-Z].*)$`).FindAllStringSubmatch(comment, -1) {
		if !strings.Contains(source, "func (a *Admin) "+listed[1]+" {") {
			t.Errorf("Admin has no method %s", listed[1])
		}
	}

	forGroupsAndNodes := regexp.MustCompile(`func \(a \*Admin\) ([A-Z]\w*(?:Group|Groups|Node))\(`)
	methods := forGroupsAndNodes.FindAllStringSubmatch(source, -1)
	if len(methods) == 0 {
		t.Fatal("found no methods for groups and nodes")
	}
	for _, method := range methods {
		// SucceedGroup is exported only for package server/backup.
		if name := method[1]; name != "SucceedGroup" && !strings.Contains(comment, "//\t"+name+"(") {
			t.Errorf("the comment of Admin lacks %s", name)
		}
	}
}
