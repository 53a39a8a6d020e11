package v1alpha1

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

type property struct {
	Properties map[string]property
	Items      *property
	Default    any
}

// The API server silently drops a field that the schema lacks, and the controller ignores one that
// the types lack.
func TestSchemaHasTheFieldsOfTheTypes(t *testing.T) {
	var crd struct {
		Spec struct {
			Versions []struct {
				Schema struct{ OpenAPIV3Schema property }
			}
		}
	}
	text, err := os.ReadFile("../../../helm/flotilla/files/keyspace-crd.yaml")
	if err == nil {
		err = yaml.Unmarshal(text, &crd)
	}
	if err != nil {
		t.Fatal(err)
	}

	root := crd.Spec.Versions[0].Schema.OpenAPIV3Schema
	compare(t, "spec", reflect.TypeFor[Spec](), root.Properties["spec"])
	compare(t, "status", reflect.TypeFor[Status](), root.Properties["status"])
	// Helm and Flux wait for a new resource only if its status names another generation than
	// the first.
	if got := fmt.Sprint(root.Properties["status"].Default); got != "map[observedGeneration:-1]" {
		t.Errorf("the default status is %s", got)
	}
}

func compare(t *testing.T, path string, goType reflect.Type, schema property) {
	if goType.Kind() == reflect.Slice && schema.Items != nil {
		goType, schema = goType.Elem(), *schema.Items
	}
	if goType.Kind() != reflect.Struct {
		return
	}

	var names []string
	for _, field := range reflect.VisibleFields(goType) {
		if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); name != "" {
			names = append(names, name)
			compare(t, path+"."+name, field.Type, schema.Properties[name])
		}
	}

	slices.Sort(names)
	if inSchema := slices.Sorted(maps.Keys(schema.Properties)); !slices.Equal(names, inSchema) {
		t.Errorf("%s: the type has %q, and the schema has %q", path, names, inSchema)
	}
}

func TestSettingsNeedNoQuotes(t *testing.T) {
	var spec Spec
	// as kubectl does
	sent, err := yaml.YAMLToJSON(
		[]byte("settings: {compaction: off, audit-writes: on, replication: 5, leader-zones: a}"),
	)
	if err == nil {
		err = json.Unmarshal(sent, &spec)
	}
	want := map[string]Scalar{"compaction": "off", "audit-writes": "on", "replication": "5", "leader-zones": "a"}
	if err != nil || !maps.Equal(spec.Settings, want) {
		t.Errorf("got %v, %v, want %v", spec.Settings, err, want)
	}
}
