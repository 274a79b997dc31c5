package kubelet

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	. "quorate/tests/harness"
)

// controllers are the hierarchies of cgroup v1 that the kubelet and runc use.
var controllers = []string{"blkio", "cpu", "cpuacct", "cpuset", "devices", "freezer", "memory", "pids", "name=systemd"}

// A cgroup is a directory in one hierarchy.
type cgroup struct {
	// hierarchy lists the controllers that are mounted together, such as "cpu,cpuacct".
	hierarchy string
	directory string
}

// ownCgroups returns the cgroups of this process. The suite only adds to them, so their limits also hold for its clusters.
func ownCgroups() ([]cgroup, error) {
	text, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, err
	}

	var own []cgroup
	missing := slices.Clone(controllers)
	for line := range strings.Lines(string(text)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		before := len(missing)
		missing = slices.DeleteFunc(missing, func(name string) bool { return slices.Contains(strings.Split(fields[1], ","), name) })
		if len(missing) < before {
			own = append(own, cgroup{fields[1], filepath.Join("/sys/fs/cgroup", strings.TrimPrefix(fields[1], "name="), fields[2])})
		}
	}

	if len(missing) > 0 {
		return nil, fmt.Errorf("the suite needs cgroup v1, and finds no hierarchy for %s", strings.Join(missing, ", "))
	}
	return own, nil
}

// makeCgroups creates a path below each cgroup of this process. After an error, it returns those that it has created.
func makeCgroups(path string) ([]cgroup, error) {
	own, err := ownCgroups()
	if err != nil {
		return nil, err
	}

	var made []cgroup
	for _, parent := range own {
		child := cgroup{parent.hierarchy, filepath.Join(parent.directory, path)}
		if err := os.Mkdir(child.directory, 0o755); err != nil {
			return made, err
		}
		made = append(made, child)
		if err := child.configure(); err != nil {
			return made, err
		}
	}
	return made, nil
}

func (c cgroup) configure() error {
	names := strings.Split(c.hierarchy, ",")

	// A new cpuset has no processors and no memory, and so accepts no process.
	if slices.Contains(names, "cpuset") {
		for _, file := range []string{"cpuset.cpus", "cpuset.mems"} {
			inherited, err := os.ReadFile(filepath.Join(c.directory, "..", file))
			if err != nil {
				return err
			}
			if err := os.WriteFile(filepath.Join(c.directory, file), inherited, 0); err != nil {
				return err
			}
		}
	}

	// By default, a whole cluster would get as much processor time as one other process.
	if slices.Contains(names, "cpu") {
		return os.WriteFile(filepath.Join(c.directory, "cpu.shares"), []byte("4096"), 0)
	}
	return nil
}

// removeCgroups removes cgroups with all below them, as soon as their processes have exited.
func removeCgroups(cgroups []cgroup) error {
	var problems []error
	for _, c := range cgroups {
		problems = append(problems, Within(ReadyLimit, func() error { return removeDirectories(c.directory) }))
	}
	return errors.Join(problems...)
}

func removeDirectories(directory string) error {
	entries, err := os.ReadDir(directory)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	for _, entry := range entries {
		if entry.IsDir() {
			err = errors.Join(err, removeDirectories(filepath.Join(directory, entry.Name())))
		}
	}
	return errors.Join(err, os.Remove(directory))
}
