package tenancy

import (
	"encoding/json"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"flotilla/deploy/controller/internal/v1alpha1"
)

// object is a host's part of a recipe.
type object map[string]any

// at returns the text at a path such as "spec.endpoints". Of a list it takes the first element.
func (o object) at(fields string) string {
	var value any = map[string]any(o)
	for field := range strings.SplitSeq(fields, ".") {
		parent, _ := value.(map[string]any)
		value = parent[field]
		if list, ok := value.([]any); ok && len(list) > 0 {
			value = list[0]
		}
	}
	text, _ := value.(string)
	return text
}

// connection is what a host makes of its part: a URL, and the CA, certificate and key, each as
// NAMESPACE/SECRET/KEY.
type connection struct {
	url   string
	files [3]string
}

func inSecret(secret, ca, cert, key string) [3]string {
	return [3]string{secret + "/" + ca, secret + "/" + cert, secret + "/" + key}
}

// hosts has the rules by which each host finds its etcd, as its source has them. namespace is that
// of the Keyspace resource.
var hosts = map[string]func(w *testEnv, o object, namespace string) connection{
	"Kamaji": func(w *testEnv, o object, namespace string) connection {
		ref := func(field string) string {
			field = "spec.tlsConfig." + field + ".secretReference."
			return path.Join(o.at(field+"namespace"), o.at(field+"name"), o.at(field+"keyPath"))
		}
		_, err := parseKeyPair(
			w.file(ref("certificateAuthority.certificate")),
			w.file(ref("certificateAuthority.privateKey")),
		)
		w.check(err)
		return connection{"https://" + o.at("spec.endpoints"), [3]string{
			ref("certificateAuthority.certificate"),
			ref("clientCertificate.certificate"),
			ref("clientCertificate.privateKey"),
		}}
	},
	"HyperShift": func(w *testEnv, o object, _ string) connection {
		w.equal("managementType", o.at("spec.etcd.managementType"), "Unmanaged")
		secret := o.at("metadata.namespace") + "/" + o.at("spec.etcd.unmanaged.tls.clientSecret.name")
		return connection{
			o.at("spec.etcd.unmanaged.endpoint"),
			inSecret(secret, "etcd-client-ca.crt", "etcd-client.crt", "etcd-client.key"),
		}
	},
	"Karmada": func(w *testEnv, o object, _ string) connection {
		name := o.at("metadata.name")
		if !strings.Contains(name, "karmada") {
			name += "-karmada"
		}
		w.equal("the only name that Karmada accepts",
			o.at("spec.components.etcd.external.secretRef.name"), name+"-etcd-cert")
		secret := o.at("metadata.namespace") + "/" + name + "-etcd-cert"
		return connection{
			o.at("spec.components.etcd.external.endpoints"),
			inSecret(secret, "ca.crt", "tls.crt", "tls.key"),
		}
	},
	"kcp": func(_ *testEnv, o object, _ string) connection {
		secret := o.at("metadata.namespace") + "/" + o.at("spec.etcd.tlsConfig.secretRef.name")
		return connection{o.at("spec.etcd.endpoints"), inSecret(secret, "ca.crt", "tls.crt", "tls.key")}
	},
	"vCluster": func(w *testEnv, o object, namespace string) (c connection) {
		const etcd, pod = "controlPlane.backingStore.etcd.external.", "controlPlane.statefulSet.persistence."
		w.equal("the mounted volume", o.at(pod+"addVolumeMounts.name"), o.at(pod+"addVolumes.name"))
		for i, field := range []string{"caFile", "certFile", "keyFile"} {
			file := strings.TrimPrefix(o.at(etcd+"tls."+field), o.at(pod+"addVolumeMounts.mountPath"))
			c.files[i] = namespace + "/" + o.at(pod+"addVolumes.secret.secretName") + file
		}
		c.url = "https://" + o.at(etcd+"endpoint")
		return c
	},
	"Cluster API and kubeadm": func(w *testEnv, o object, _ string) connection {
		cluster := o.at("metadata.namespace") + "/" + o.at("metadata.name")
		client := cluster + "-apiserver-etcd-client"
		w.equal("the label", w.secret(client).Labels[clusterAPILabel], o.at("metadata.name"))
		// Machines cannot reach a Service, so the recipe has the chart's controller.address.
		url := strings.Replace(
			o.at("spec.kubeadmConfigSpec.clusterConfiguration.etcd.external.endpoints"),
			"etcd.example.com",
			"flotilla.flotilla.svc",
			1,
		)
		return connection{url, [3]string{cluster + "-etcd/tls.crt", client + "/tls.crt", client + "/tls.key"}}
	},
}

// file returns the content of NAMESPACE/SECRET/KEY.
func (w *testEnv) file(name string) []byte {
	w.Helper()
	data := w.secret(path.Dir(name)).Data[path.Base(name)]
	if len(data) == 0 {
		w.Fatalf("no Secret has %s", name)
	}
	return data
}

func TestEachRecipeOfTheManualReachesItsKeyspace(t *testing.T) {
	w := newTestEnv(t)
	w.cfg.Release.Namespace = "flotilla"
	w.restart()
	page, err := os.ReadFile("../../../../docs/reference/keyspace-resource.md")
	w.check(err)
	for host, connect := range hosts {
		recipe := regexp.MustCompile("(?s)\n### " + host + "\n[^#]*?```yaml\n(.*?)\n---\n(.*?)```").FindSubmatch(page)
		if recipe == nil {
			t.Fatalf("the manual has no recipe for %s", host)
		}

		var k v1alpha1.Keyspace
		var o object
		w.check(yaml.UnmarshalStrict(recipe[1], &k))
		w.check(yaml.Unmarshal(recipe[2], &o))
		spec, err := json.Marshal(k.Spec)
		w.check(err)
		status := w.apply(k.Namespace+"/"+k.Name, string(spec[1:len(spec)-1]), reasonAvailable)
		c := connect(w, o, k.Namespace)
		w.equal(host+": endpoint", c.url, status.Endpoint)
		conf := w.tls(w.file(c.files[0]), w.file(c.files[1]), w.file(c.files[2]))
		w.equal(host+": a keyspace of its own", w.swap(conf, "", host)+w.swap(conf, status.Keyspace, ""), host)
		if host == "Kamaji" && k.Namespace != "kamaji-system" {
			t.Errorf("the resource is in %s: if that is the control plane's namespace, its deletion hangs", k.Namespace)
		}
	}
}
