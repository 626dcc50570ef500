apiVersion: v2
name: tallyring
description: One region of a Tallyring ring. See docs/operations/kubernetes.md.
version: 0.11.0
