package harness

import (
	"os/exec"
	"runtime"
	"sync"
)

// launches runs its functions on a thread that lives as long as the process.
var launches = sync.OnceValue(func() chan<- func() {
	work := make(chan func())
	go func() {
		runtime.LockOSThread()
		for start := range work {
			start()
		}
	}()
	return work
})

// launch starts a command that has a Pdeathsig. The kernel sends that signal when the starting thread ends, and any other thread may
// end early: a test can take it for a network namespace or for ptrace.
func launch(command *exec.Cmd) error {
	started := make(chan error)
	launches() <- func() { started <- command.Start() }
	return <-started
}
