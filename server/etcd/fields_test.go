package etcd

import (
	"go/ast"
	"go/parser"
	gotoken "go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"

	"flotilla/internal/testutil/testenv"
)

var must = testenv.Must

// etcdMessages returns the descriptors of etcd's messages: those of its API module, and an extract
// of those of its server module.
func etcdMessages(t *testing.T) (messages []*descriptorpb.DescriptorProto) {
	t.Helper()
	text, err := os.ReadFile("testdata/server.txtpb")
	must(t, err)
	var set descriptorpb.FileDescriptorSet
	must(t, prototext.Unmarshal(text, &set))
	for _, m := range []proto.Message{&pb.PutRequest{}, &mvccpb.KeyValue{}, &authpb.User{}} {
		set.File = append(set.File, protodesc.ToFileDescriptorProto(m.ProtoReflect().Descriptor().ParentFile()))
	}
	for _, file := range set.File {
		messages = append(messages, file.MessageType...)
	}
	return messages
}

// namedFields returns all that package etcdfield declares. It reads the source, so that no new name
// can escape the test.
func namedFields(t *testing.T) *types.Scope {
	t.Helper()
	paths, _ := filepath.Glob("../../internal/format/etcdfield/*.go")
	positions := gotoken.NewFileSet()
	var files []*ast.File
	for _, path := range paths {
		file, err := parser.ParseFile(positions, path, nil, 0)
		must(t, err)
		files = append(files, file)
	}
	pkg, err := new(types.Config).Check("etcdfield", positions, files, nil)
	if err != nil || pkg.Scope().Len() == 0 {
		t.Fatalf("package etcdfield is missing or does not compile: %v", err)
	}
	return pkg.Scope()
}

func TestEveryFieldHasEtcdsNumber(t *testing.T) {
	t.Parallel()
	// The names that stand for a family, with the fields that belong to it.
	families := map[string]*regexp.Regexp{
		"AnyResponseHeader":  regexp.MustCompile(`Response\.header$`),
		"AnyAuthRequestName": regexp.MustCompile(`^AuthUser\w+Request\.(name|user)$|^AuthRole\w+Request\.(name|role)$`),
	}
	messages, declared := etcdMessages(t), namedFields(t)
	for _, name := range declared.Names() {
		constant, ok := declared.Lookup(name).(*types.Const)
		if !ok {
			t.Errorf("etcdfield.%s is not a constant", name)
			continue
		}

		found := false
		for _, m := range messages {
			for _, f := range m.Field {
				field, family := m.GetName()+"."+f.GetName(), families[name]
				spelled := m.GetName() + strings.ReplaceAll(f.GetName(), "_", "")
				if !strings.EqualFold(name, spelled) && (family == nil || !family.MatchString(field)) {
					continue
				}
				found = true
				if got, want := constant.Val().String(), strconv.Itoa(int(f.GetNumber())); got != want {
					t.Errorf("etcdfield.%s is %s, but etcd's %s is field %s", name, got, field, want)
				}
			}
		}
		if !found {
			t.Errorf("etcdfield.%s names no field of etcd: write the name of the message, then that of the field", name)
		}
	}
}

func TestLockMessagesHaveEtcdsFields(t *testing.T) {
	t.Parallel()
	list := func(m *descriptorpb.DescriptorProto) string {
		var fields []string
		for _, f := range m.Field {
			fields = append(fields, f.GetType().String()+" "+f.GetName()+" = "+strconv.Itoa(int(f.GetNumber())))
		}
		return strings.Join(fields, "; ")
	}
	theirs := map[string]string{}
	for _, m := range etcdMessages(t) {
		theirs[m.GetName()] = list(m)
	}

	for i := range lockMessages.Len() {
		m := protodesc.ToDescriptorProto(lockMessages.Get(i))
		if got, want := list(m), theirs[m.GetName()]; got != want {
			t.Errorf("%s has the fields %q, and etcd's has %q", m.GetName(), got, want)
		}
	}
}
