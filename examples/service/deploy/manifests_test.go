// Package deploy_test checks the files of this directory, and those in docs/kubernetes.md, with the parsers of
// docker compose and Kubernetes. It is a module of its own, so that the service does not require them.
package deploy_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/cli"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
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
	if n := users.GetScale(); n != 3 || len(users.Environment) != 6 {
		t.Errorf("%d processes with %d variables, want 3 with 6", n, len(users.Environment))
	}
	if _, err := os.Stat(users.Build.Context + "/" + users.Build.Dockerfile); err != nil {
		t.Error(err)
	}
}

func TestKubernetesAcceptsManifests(t *testing.T) {
	scheme := runtime.NewScheme()
	for _, add := range []func(*runtime.Scheme) error{appsv1.AddToScheme, corev1.AddToScheme, networkingv1.AddToScheme} {
		if err := add(scheme); err != nil {
			t.Fatal(err)
		}
	}
	decoder := json.NewSerializerWithOptions(json.DefaultMetaFactory, scheme, scheme, json.SerializerOptions{Yaml: true, Strict: true})
	check := func(file, text string) (kinds []string) {
		for document := range strings.SplitSeq(text, "\n---\n") {
			if strings.Contains(document, "kind: HTTPRoute") {
				continue // an extension, which these types do not have
			}
			object, kind, err := decoder.Decode([]byte(document), nil, nil)
			if err != nil {
				t.Errorf("%s: %v:\n%s", file, err, document)
				continue
			}
			if d, ok := object.(*appsv1.Deployment); ok && d.Spec.Selector.MatchLabels["app"] != d.Spec.Template.Labels["app"] {
				t.Errorf("%s: the deployment does not select its own pods", file)
			}
			kinds = append(kinds, kind.Kind)
		}
		return kinds
	}
	text, err := os.ReadFile("kubernetes.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if kinds := strings.Join(check("kubernetes.yaml", string(text)), " "); kinds != "Service Service NetworkPolicy PersistentVolumeClaim Deployment" {
		t.Errorf("kubernetes.yaml has %s", kinds)
	}
	blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```")
	for _, page := range []string{"kubernetes.md", "security.md"} {
		text, err := os.ReadFile("../../../docs/" + page)
		if err != nil {
			t.Fatal(err)
		}
		found := 0
		for _, block := range blocks.FindAllStringSubmatch(string(text), -1) {
			found += len(check(page, block[1]))
		}
		if found == 0 {
			t.Errorf("%s has no manifest: the test proves nothing", page)
		}
	}
}
