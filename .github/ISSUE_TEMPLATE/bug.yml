name: Bug report
description: Something does not work as the manual says. For a vulnerability, read SECURITY.md first.
labels: [bug]
body:
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Add the shortest program or the commands that show it.
    validations: {required: true}
  - type: textarea
    id: doctor
    attributes:
      label: The output of `redislock doctor`
      description: Run it with `--node` for your server. If it prints nothing, or you can't run it, say so.
      render: text
    validations: {required: true}
  - type: textarea
    id: setup
    attributes:
      label: Versions and deployment
      description: The server, the module, the client and its Redis library. One server, Sentinel, a cluster or Redlock?
    validations: {required: true}
  - type: textarea
    id: logs
    attributes:
      label: "`INFO server`, `INFO lock` and the server's log"
      description: Remove passwords, and any addresses, keys and owners that must stay private.
      render: text
