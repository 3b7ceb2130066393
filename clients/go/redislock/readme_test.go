package redislock_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// It does not run beside the other tests, because the compiler would take the processors from them.
func TestTheReadmeInstallsThePackageAndRunsItsProgram(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	ok(t, err)
	first := func(language string) string {
		_, rest, _ := strings.Cut(string(readme), "```"+language+"\n")
		block, _, _ := strings.Cut(rest, "```")
		return block
	}
	checkout, err := filepath.Abs("../../..")
	ok(t, err)
	shell := exec.Command("sh", "-ec", "go mod init shop\n"+first("sh"))
	shell.Dir, shell.Env = t.TempDir(), append(os.Environ(), "CHECKOUT="+checkout)
	says(t, first("go"), "127.0.0.1:6379")
	program := strings.ReplaceAll(first("go"), "127.0.0.1:6379", startServer(t, withModule()).Options().Addr)
	ok(t, os.WriteFile(filepath.Join(shell.Dir, "main.go"), []byte(program), 0o600))
	output, err := shell.CombinedOutput()
	says(t, string(output), "I ship order 42 with the fencing token")
	ok(t, err)
}
