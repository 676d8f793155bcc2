// Package deploy_test checks the files of this directory, and those in docs/kubernetes.md, with the parsers of
// docker compose and Kubernetes. It is a module of its own, so that the service does not require them.
package deploy_test

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/cli"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/json"
)

func TestComposeStartsThreeProcesses(t *testing.T) {
	options, err := cli.NewProjectOptions([]string{"compose.yaml"}, cli.WithEnv([]string{"PEERCACHE_SECRET=0123456789abcdef"}))
	if err != nil {
		t.Fatal(err)
	}
	project, err := options.LoadProject(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	users, err := project.GetService("users")
	if err != nil {
		t.Fatal(err)
	}
	if n := users.GetScale(); n != 3 || len(users.Environment) != 8 {
		t.Errorf("%d processes with %d variables, want 3 with 8", n, len(users.Environment))
	}
	if _, err := os.Stat(users.Build.Context + "/" + users.Build.Dockerfile); err != nil {
		t.Error(err)
	}
}

// manifests returns the documents of the example, and those of the pages. A user applies each set as a whole.
func manifests(t *testing.T) map[string][]string {
	t.Helper()
	read := func(name string) string {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	sets := map[string][]string{"example": strings.Split(read("kubernetes.yaml"), "\n---\n")}
	for _, page := range []string{"kubernetes.md", "security.md"} {
		blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(read("../../../docs/"+page), -1)
		if len(blocks) == 0 {
			t.Errorf("%s has no manifest: the test proves nothing", page)
		}
		for _, block := range blocks {
			sets["pages"] = append(sets["pages"], strings.Split(block[1], "\n---\n")...)
		}
	}
	// An extension, which neither these types nor a plain API server have.
	sets["pages"] = slices.DeleteFunc(sets["pages"], func(document string) bool { return strings.Contains(document, "kind: HTTPRoute") })
	return sets
}

// decode returns the objects of documents by kind and name, such as "Service/users".
func decode(t *testing.T, documents []string) map[string]runtime.Object {
	t.Helper()
	scheme := runtime.NewScheme()
	for _, add := range []func(*runtime.Scheme) error{appsv1.AddToScheme, corev1.AddToScheme, networkingv1.AddToScheme} {
		if err := add(scheme); err != nil {
			t.Fatal(err)
		}
	}
	decoder := json.NewSerializerWithOptions(json.DefaultMetaFactory, scheme, scheme, json.SerializerOptions{Yaml: true, Strict: true})
	objects := make(map[string]runtime.Object)
	for _, document := range documents {
		object, kind, err := decoder.Decode([]byte(document), nil, nil)
		if err != nil {
			t.Fatalf("%v:\n%s", err, document)
		}
		name := kind.Kind + "/" + object.(metav1.Object).GetName()
		if objects[name] != nil {
			t.Errorf("the second %s replaces the first", name)
		}
		objects[name] = object
	}
	return objects
}

func TestKubernetesAcceptsManifests(t *testing.T) {
	sets := manifests(t)
	for set, want := range map[string]string{
		"example": "Deployment/users NetworkPolicy/users PersistentVolumeClaim/users Service/users Service/users-peers",
		"pages":   "Deployment/users Ingress/users NetworkPolicy/users-peers Service/users Service/users-peers",
	} {
		objects := decode(t, sets[set])
		if got := strings.Join(slices.Sorted(maps.Keys(objects)), " "); got != want {
			t.Fatalf("%s: the objects are %s, want %s", set, got, want)
		}
		if d := objects["Deployment/users"].(*appsv1.Deployment); d.Spec.Selector.MatchLabels["app"] != d.Spec.Template.Labels["app"] {
			t.Errorf("%s: the deployment does not select its own pods", set)
		}
	}
}

func TestPortsOfNodesAreKeptFromTheMesh(t *testing.T) {
	for set, documents := range manifests(t) {
		objects := decode(t, documents)
		var plain []string
		for _, p := range objects["Service/users-peers"].(*corev1.Service).Spec.Ports {
			if p.AppProtocol != nil && *p.AppProtocol == "tcp" {
				plain = append(plain, fmt.Sprint(p.Port))
			}
		}
		annotations := objects["Deployment/users"].(*appsv1.Deployment).Spec.Template.Annotations
		in, out := annotations["traffic.sidecar.istio.io/excludeInboundPorts"], annotations["traffic.sidecar.istio.io/excludeOutboundPorts"]
		if want := "7946,7947"; strings.Join(plain, ",") != want || in != want || out != want {
			t.Errorf("%s: ports %s are plain TCP, %q and %q are excluded, want %s each time", set, plain, in, out, want)
		}
		if annotations["config.linkerd.io/skip-inbound-ports"] != in || annotations["config.linkerd.io/skip-outbound-ports"] != out {
			t.Errorf("%s: Linkerd skips other ports than Istio excludes", set)
		}
	}
}

func TestServiceServesPeersAtTheDeclaredPort(t *testing.T) {
	container := decode(t, manifests(t)["example"])["Deployment/users"].(*appsv1.Deployment).Spec.Template.Spec.Containers[0]
	if !slices.Contains(container.Env, corev1.EnvVar{Name: "PEERS", Value: ":7947"}) {
		t.Errorf("the environment is %v, want PEERS=:7947", container.Env)
	}
}

func TestCachesGetHalfOfTheMemory(t *testing.T) {
	container := decode(t, manifests(t)["example"])["Deployment/users"].(*appsv1.Deployment).Spec.Template.Spec.Containers[0]
	want := corev1.EnvVar{Name: "CACHE_MIB", Value: fmt.Sprint(container.Resources.Limits.Memory().Value() / 2 >> 20)}
	if !slices.Contains(container.Env, want) {
		t.Errorf("the environment is %v, want %s=%s", container.Env, want.Name, want.Value)
	}
}
