package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// The program runs itself twice for each lab: as the init process of new namespaces, and as the
// child of that process, which runs the scene. When init exits, the kernel kills every process of
// the lab and removes its interfaces, rules and mounts. The lab can neither reach the machine's
// network nor see the machine's other processes.
const (
	roleVariable = "LSNPROXY_PARTITIONS_ROLE"
	jobVariable  = "LSNPROXY_PARTITIONS_JOB"
	roleInit     = "init"
	roleLab      = "lab"
)

// runInSandbox runs a job in new namespaces, and calls printStep for each line of its progress.
func runInSandbox(ctx context.Context, j job, printStep func(string)) result {
	began := time.Now()
	var r result
	if err := startInit(ctx, j, printStep, &r); err != nil {
		r.LabError = err.Error()
	}
	r.Job, r.Elapsed = j, time.Since(began)
	return r
}

func startInit(ctx context.Context, j job, printStep func(string), r *result) (err error) {
	if j.Dir, err = os.MkdirTemp("", "partitions"); err != nil {
		return err
	}
	defer os.Remove(j.Dir)
	encoded, err := json.Marshal(j)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args[0] = os.Args[0]
	cmd.Env = []string{"PATH=" + os.Getenv("PATH") + ":/usr/sbin:/sbin", jobVariable + "=" + string(encoded), roleVariable + "=" + roleInit}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Setsid:     true,
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWIPC,
	}
	var out bytes.Buffer
	cmd.Stdout = &out
	if _, err := cmd.StdinPipe(); err != nil { // init exits when this pipe is closed
		return err
	}
	steps, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("create namespaces: %w", err)
	}
	for lines := bufio.NewScanner(steps); lines.Scan(); {
		printStep(lines.Text())
	}
	_, _ = io.Copy(io.Discard, steps) // a line was too long for the scanner
	if err := cmd.Wait(); err != nil {
		return err
	}
	return json.Unmarshal(out.Bytes(), r)
}

// runInit starts the lab and reaps orphans until the lab exits. PostgreSQL does not start while its
// previous postmaster is a zombie.
func runInit() error {
	if os.Getpid() != 1 {
		return errors.New(roleVariable + " is for internal use")
	}
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	if err := syscall.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), roleVariable+"="+roleLab)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	// The goroutine ends the lab if the suite is killed.
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(-1, &status, 0, nil); {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			return err
		case pid == cmd.Process.Pid && status.ExitStatus() != 0:
			return errors.New("the lab exited without a result")
		case pid == cmd.Process.Pid:
			return nil
		}
	}
}

// runLab runs the job in the environment, and writes its result to standard output.
func runLab() error {
	if os.Getppid() != 1 {
		return errors.New(roleVariable + " is for internal use")
	}
	var j job
	if err := json.Unmarshal([]byte(os.Getenv(jobVariable)), &j); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(runScene(j))
}
