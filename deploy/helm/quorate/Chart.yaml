apiVersion: v2
name: quorate
description: Replicated state machines on Raft
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.30.0-0"
keywords: [raft, state-machine, job-queue]
