package cluster

import (
	"os"
	"strings"
	"sync"
	"testing"

	. "quorate/tests/harness"
)

func TestApplyingUsersReadsTheirPasswordsBack(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s, folder := Single(t, Programs(t).Server, "--bcrypt-cost=4"), t.TempDir()
	user := `{"password-file": "` + folder + `/password"}`
	Must(t, os.WriteFile(folder+"/password", []byte("secret\n"), 0o600))
	Must(t, os.WriteFile(folder+"/users", []byte(`{"root": `+user+`, "web": `+user+`}`), 0o600))
	Must(t, os.WriteFile(folder+"/other", []byte("other"), 0o600))
	Must(t, os.WriteFile(folder+"/changed", []byte(`{"root": {"password-file": "`+folder+`/other"}, "web": `+user+`}`), 0o600))

	for _, step := range []struct {
		line []string
		said string
	}{
		{[]string{"auth", "apply", folder + "/users", "--user=root", "--password=secret\n"}, "ends in a line break"},
		{[]string{"user", "add", "root", "--no-password"}, "created"},
		{[]string{"user", "add", "web", "--no-password"}, "created"},
		{[]string{"auth", "apply", folder + "/users"}, `"web" cannot log in`},
		{[]string{"user", "delete", "web", "--user=root:secret"}, "deleted"},
		{[]string{"auth", "apply", folder + "/missing", "--unless-enabled"}, "on already"},
		{[]string{"auth", "apply", folder + "/users", "--user=root:secret"}, "with the users web, root"},
		{[]string{"auth", "apply", folder + "/changed", "--user=root:secret"}, "with the users web, root"},
		{[]string{"user", "list", "--user=root:other"}, "web"},
	} {
		if text, _ := control(t, s, step.line...); !strings.Contains(text, step.said) {
			t.Fatalf("%q: %s", step.line, text)
		}
	}
}

// The startup probes of the chart's pods all do this at the first start.
func TestSeveralCommandsApplyTheUsersAtOnce(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s, folder := Single(t, Programs(t).Server, "--bcrypt-cost=8"), t.TempDir()
	user := `{"password-file": "` + folder + `/password"}`
	Must(t, os.WriteFile(folder+"/password", []byte("secret"), 0o600))
	Must(t, os.WriteFile(folder+"/users", []byte(`{"root": `+user+`, "web": `+user+`}`), 0o600))

	var commands sync.WaitGroup
	for range 5 {
		commands.Go(func() {
			if text, code := control(t, s, "auth", "apply", folder+"/users", "--unless-enabled"); code != 0 {
				t.Errorf("%d %s", code, text)
			}
		})
	}
	commands.Wait()

	if text, code := control(t, s, "user", "get", "web", "--user=root:secret"); code != 0 || !strings.Contains(text, "Roles: web") {
		t.Errorf("%d %s", code, text)
	}
}
