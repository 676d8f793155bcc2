package process_test

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// A test of a partition runs in a network namespace that acts as a router. Each of its processes has
// another namespace, with one link to the router. So a single change to the router's firewall splits
// the cluster, and every process can still reach the test.

// isRouter is the environment variable that tells the test binary that it has namespaces of its own.
const isRouter = "PEERCACHE_TEST_ROUTER"

const routerIP = "10.0.0.254"

func hostIP(i int) string { return fmt.Sprint("10.0.0.", i+1) }

// inRouter runs test in a copy of this process, which has new user and network namespaces. There it
// needs no privileges, changes nothing on the machine, and has no route to the outside.
func inRouter(t *testing.T, test func()) {
	t.Helper()
	if os.Getenv(isRouter) != "" {
		setUpRouter(t)
		test()
		return
	}
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=20m", "-test.run="+pattern)
	cmd.Env = append(os.Environ(), isRouter+"=1", "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	var output strings.Builder
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Start(); err != nil {
		t.Skipf("this machine does not let the test make namespaces: %v", err)
	}
	err := cmd.Wait()
	t.Logf("in the namespaces:\n%s", &output)
	switch {
	case err != nil:
		t.Fatal(err)
	case strings.Contains(output.String(), "--- SKIP: "+t.Name()+" "):
		t.Skip("this machine cannot set up the test's network: see above")
	case !strings.Contains(output.String(), "--- PASS: "+t.Name()+" "):
		t.Fatal("the test did not run in the namespaces")
	}
}

// setUpRouter skips the test if a program is missing, or if the kernel refuses.
func setUpRouter(t *testing.T) {
	t.Helper()
	for program, pkg := range map[string]string{"ip": "iproute2", "nft": "nftables", "nsenter": "util-linux"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs the program %s: install %s", program, pkg)
		}
	}
	if err := ip(t, os.Getpid(), "link set lo up", "addr add "+routerIP+"/32 dev lo", "link add probe type veth peer name probe-peer"); err != nil {
		t.Skipf("cannot make virtual Ethernet devices: %v", err)
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0o600); err != nil { // of this namespace only
		t.Skipf("cannot forward packets: %v", err)
	}
	if err := nft(t, "add table ip wall", "add chain ip wall across", "add chain ip wall routed { type filter hook forward priority 0; }",
		"add rule ip wall across reject with tcp reset", "flush chain ip wall across"); err != nil {
		t.Skipf("cannot use nftables: %v", err)
	}
}

// connectHost links the network namespace of a process to the router, and returns its IP address.
func connectHost(t *testing.T, i, pid int) string {
	t.Helper()
	port := fmt.Sprint("port", i)
	err := ip(t, os.Getpid(),
		fmt.Sprintf("link add %s type veth peer name eth0 netns %d", port, pid),
		"link set "+port+" up",
		"route add "+hostIP(i)+" dev "+port)
	if err == nil {
		err = ip(t, pid,
			"link set lo up",
			"link set eth0 up",
			"addr add "+hostIP(i)+" peer "+routerIP+" dev eth0",
			"route add default via "+routerIP)
	}
	if err != nil {
		t.Fatal(err)
	}
	return hostIP(i)
}

// splitNetwork separates the first n hosts from the others. The rules of nftables say what happens to a
// packet that tries to cross.
func splitNetwork(t *testing.T, n int, rules []string) {
	t.Helper()
	first := hostIP(0) + "-" + hostIP(n-1)
	commands := []string{
		"add rule ip wall routed ip saddr " + first + " ip daddr != " + first + " jump across",
		"add rule ip wall routed ip saddr != " + first + " ip daddr " + first + " jump across",
	}
	for _, rule := range rules {
		commands = append(commands, "add rule ip wall across "+rule)
	}
	if err := nft(t, commands...); err != nil {
		t.Fatal(err)
	}
}

func healNetwork(t *testing.T) {
	t.Helper()
	if err := nft(t, "flush table ip wall"); err != nil {
		t.Fatal(err)
	}
}

// ip runs commands of the program ip in the network namespace of a process.
func ip(t *testing.T, pid int, commands ...string) error {
	return runScript(exec.CommandContext(t.Context(), "nsenter", "--net", "--target", strconv.Itoa(pid), "ip", "-batch", "-"), commands)
}

// nft changes the router's firewall in one transaction.
func nft(t *testing.T, commands ...string) error {
	return runScript(exec.CommandContext(t.Context(), "nft", "-f", "-"), commands)
}

func runScript(cmd *exec.Cmd, lines []string) error {
	cmd.Stdin = strings.NewReader(strings.Join(lines, "\n") + "\n")
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%v with %q: %w: %s", cmd, lines, err, output)
	}
	return nil
}
