package deploy_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// kubeconfigVariable names the kubeconfig of a cluster that exists for the trials. They stop its DNS and cordon a node, so
// they never use KUBECONFIG or the user's current context.
const kubeconfigVariable = "PEERCACHE_KUBECONFIG"

// The images that .ci/kubernetes/images builds.
const (
	manualImage   = "peercache.test/manual:current"
	releasedImage = "peercache.test/manual:released"
	exampleImage  = "peercache.test/example:current"
)

const (
	// patience limits each wait. The longest takes just over two minutes on an idle machine.
	patience = 5 * time.Minute

	// keys is the number of keys that never change. After their first load, each further load means a lost entry.
	keys = 300

	// strayLoads allows for a busy machine, on which a Get may stop waiting for an owner. One pod owns at least four times as many keys.
	strayLoads = keys / 20

	// strayPartials is the number of Removes that may fail in a step, however long the step is. On a busy machine, a pod may stall
	// and miss a deadline. That fails one Remove of each of the driver's writers: three, and a fourth while it fills the cache.
	// On two cores, more than five were seen only at a load average above 200.
	strayPartials = 5
)

// nameServer is held for writing by the trial that stops the cluster's DNS, and for reading by trials that need it.
var nameServer sync.RWMutex

const driverManifest = `
kind: Service
apiVersion: v1
metadata: {name: driver}
spec:
  selector: {app: driver}
  ports: [{port: 8080}]
---
kind: Pod
apiVersion: v1
metadata: {name: driver, labels: {app: driver}}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: driver
      image: peercache.test/driver:current
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, failureThreshold: 100}
`

// A trial is a namespace with the service and internal/driver, which sends it a steady load.
type trial struct {
	t          *testing.T
	kubeconfig string
	cacheDir   string
	namespace  string
	workload   string // such as "deployment/users"
	image      string // of the install
	releaseDNS func() // ends this trial's hold on nameServer
}

// counts are what the driver has seen in one step of a trial.
type counts struct {
	Requests   int
	Unanswered int // requests whose connection has failed
	Errors     int // requests that were answered with an error
	Writes     int
	Removes    int // that have returned nil
	Partial    int // Removes that have returned an error
	Old        int // reads that began after a Remove had returned nil, and got an earlier value
	Loads      int // of the keys that never change
}

// removesWork reports whether hardly any Remove has failed. Some must have returned nil, because only those can show an old value.
func (c counts) removesWork() bool { return c.Removes > 0 && c.Partial <= strayPartials }

func TestLongStepAllowsNoMoreFailedRemovesThanShortStep(t *testing.T) {
	for step, want := range map[counts]bool{
		{}:                                    false,
		{Removes: 60}:                         true,
		{Removes: 60, Partial: strayPartials}: true,
		{Removes: 60, Partial: strayPartials + 1}:   false,
		{Removes: 1000, Partial: strayPartials + 1}: false,
	} {
		if got := step.removesWork(); got != want {
			t.Errorf("%d Removes with nil and %d with an error pass: %t, want %t", step.Removes, step.Partial, got, want)
		}
	}
}

// newTrial makes a namespace with a Secret and the driver, and removes it at the end of the test. Trials run in parallel.
func newTrial(t *testing.T, name string) *trial {
	t.Helper()
	kubeconfig := os.Getenv(kubeconfigVariable)
	if kubeconfig == "" {
		t.Skip("needs a cluster of its own: run .ci/run kubernetes, or set " + kubeconfigVariable)
	}
	t.Parallel()
	// The longest name that a namespace can have, because the manifests make NodeOptions.Cluster of it.
	namespace := strings.ToLower("peercache-" + name + "-" + rand.Text() + rand.Text())[:63]
	tr := &trial{t: t, kubeconfig: kubeconfig, cacheDir: t.TempDir(), namespace: namespace, workload: "deployment/users"}
	nameServer.RLock()
	tr.releaseDNS = sync.OnceFunc(nameServer.RUnlock)
	t.Cleanup(tr.releaseDNS)

	tr.kubectl("create", "namespace", namespace)
	t.Cleanup(tr.remove)
	tr.kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
	tr.kubectl("wait", "--for=create", "serviceaccount/default", timeout())
	tr.kubectl("create", "secret", "generic", "users", "--from-literal=secret="+rand.Text())
	tr.apply(driverManifest)
	tr.kubectl("wait", "--for=condition=Ready", "pod/driver", timeout())
	return tr
}

func (tr *trial) remove() {
	tr.releaseDNS()
	if tr.t.Failed() {
		for _, args := range [][]string{
			{"get", "pods", "--output=wide"},
			{"get", "events", "--field-selector=type=Warning"},
			{"logs", "driver", "--tail=20"},
			{"logs", "--selector=app=users", "--prefix", "--tail=15"},
		} {
			out, err := tr.try("", args...)
			tr.t.Logf("kubectl %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
	tr.kubectl("delete", "namespace", tr.namespace, timeout())
}

// install applies manifests, in which it changes only the image, and returns when all pods are ready. The load begins with
// the first pod that is ready.
func (tr *trial) install(documents []string, image string) {
	tr.t.Helper()
	corefile := tr.kubectl("get", "configmap/coredns", "--namespace=kube-system", "--output=jsonpath={.data.Corefile}")
	if !strings.Contains(corefile, "cache 30") || !strings.Contains(corefile, "ttl 30") || strings.Contains(corefile, "disable") {
		tr.t.Fatalf("CoreDNS does not cache the cluster's names for 30 s, so the trial proves nothing:\n%s", corefile)
	}
	// The first pod usually asks before it is listed, and so puts "no such name" into the cache. This lookup makes that certain.
	tr.eventually("DNS says that the seed does not exist", tr.seedIsUnknown)
	tr.image = image
	tr.apply(strings.ReplaceAll(strings.Join(documents, "\n---\n"), "example.com/users:1", image))
	tr.driver("start?host=" + tr.kubectl("get", "service/users", "--output=jsonpath={.spec.clusterIP}"))
	tr.awaitRollout()
}

// installAndJudge installs the service and fills its cache, which must load each key once.
func (tr *trial) installAndJudge(documents []string, image string) {
	tr.t.Helper()
	tr.install(documents, image)
	tr.fill()
	if got := tr.judge("install", keys+strayLoads); got.Loads < keys {
		tr.t.Errorf("%d loads of %d keys: the trial does not see all loads", got.Loads, keys)
	}
	if tr.t.Failed() {
		tr.t.FailNow() // the later steps need one warm cluster
	}
}

func (tr *trial) seedIsUnknown() bool {
	tr.t.Helper()
	return strings.Contains(tr.driver("lookup?name=users-peers"), "no such host")
}

func (tr *trial) fill() {
	tr.t.Helper()
	tr.driver(fmt.Sprint("fill?keys=", keys))
}

func (tr *trial) restart() {
	tr.t.Helper()
	tr.kubectl("rollout", "restart", tr.workload)
	tr.awaitRollout()
}

// awaitRollout returns when all new pods are ready, and the old pods have ended.
func (tr *trial) awaitRollout() {
	tr.t.Helper()
	tr.kubectl("rollout", "status", tr.workload, timeout())
	tr.eventually("all pods are ready, and none is terminating", func() bool {
		for _, pod := range tr.pods() {
			if pod.DeletionTimestamp != nil || !isReady(pod) {
				return false
			}
		}
		return true
	})
}

// judge ends a step in which no request may fail.
func (tr *trial) judge(step string, maxLoads int) counts {
	tr.t.Helper()
	got := tr.judgeAnswers(step, maxLoads)
	if got.Unanswered > 0 {
		tr.t.Errorf("%s: %d requests got no answer, want 0", step, got.Unanswered)
	}
	return got
}

// judgeAnswers ends a step, and judges the requests that were answered.
func (tr *trial) judgeAnswers(step string, maxLoads int) counts {
	tr.t.Helper()
	got := tr.count()
	tr.t.Logf("%s: %+v", step, got)
	if got.Errors > 0 || got.Old > 0 {
		tr.t.Errorf("%s: %d errors and %d old values, want 0", step, got.Errors, got.Old)
	}
	if got.Loads > maxLoads {
		tr.t.Errorf("%s: %d loads of %d keys, want at most %d", step, got.Loads, keys, maxLoads)
	}
	if !got.removesWork() {
		tr.t.Errorf("%s: %d Removes returned nil and %d an error, want some with nil and at most %d with an error",
			step, got.Removes, got.Partial, strayPartials)
	}
	return got
}

// count reads all keys, and returns the counts since its last call.
func (tr *trial) count() counts {
	tr.t.Helper()
	tr.driver("sweep")
	var got counts
	tr.unmarshal(tr.driver("counts"), &got)
	if tr.image == exampleImage {
		// The example has its own database, and logs each query. Each of its steps replaces all pods, so their logs cover that step.
		got.Loads = strings.Count(tr.kubectl("logs", "--selector=app=users", "--tail=-1"), "query users=[constant-")
	}
	return got
}

func (tr *trial) pods() []corev1.Pod {
	tr.t.Helper()
	var list corev1.PodList
	tr.unmarshal(tr.kubectl("get", "pods", "--selector=app=users", "--output=json"), &list)
	return list.Items
}

func (tr *trial) eventually(what string, holds func() bool) {
	tr.t.Helper()
	poll := time.Tick(2 * time.Second)
	for deadline := time.Now().Add(patience); !holds(); <-poll {
		if time.Now().After(deadline) {
			tr.t.Fatalf("waited %v until %s", patience, what)
		}
	}
}

// driver sends a request to the driver, through the API server.
func (tr *trial) driver(request string) string {
	tr.t.Helper()
	return tr.kubectl("get", "--raw=/api/v1/namespaces/"+tr.namespace+"/pods/driver:8080/proxy/"+request)
}

func (tr *trial) apply(manifest string) {
	tr.t.Helper()
	if _, err := tr.try(manifest, "apply", "--filename=-"); err != nil {
		tr.t.Fatal(err)
	}
}

func (tr *trial) kubectl(args ...string) string {
	tr.t.Helper()
	out, err := tr.try("", args...)
	if err != nil {
		tr.t.Fatal(err)
	}
	return out
}

// try runs kubectl in the trial's namespace, unless args name another. It also works during the test's cleanup.
func (tr *trial) try(input string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(tr.t.Context()), patience+time.Minute)
	defer cancel()
	own := []string{"--kubeconfig=" + tr.kubeconfig, "--cache-dir=" + tr.cacheDir, "--namespace=" + tr.namespace}
	cmd := exec.CommandContext(ctx, "kubectl", append(own, args...)...)
	var complaints strings.Builder
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("kubectl %s: %w: %s%s", strings.Join(args, " "), err, out, &complaints)
	}
	return string(out), nil
}

func (tr *trial) unmarshal(text string, v any) {
	tr.t.Helper()
	if err := json.Unmarshal([]byte(text), v); err != nil {
		tr.t.Fatalf("%v: %s", err, text)
	}
}

func timeout() string { return "--timeout=" + patience.String() }

func isReady(pod corev1.Pod) bool {
	return len(pod.Status.ContainerStatuses) > 0 && pod.Status.ContainerStatuses[0].Ready
}
