"""The settings file with all defaults and comments, as `meshflow config default` prints it."""

DEFAULT_TEXT = """\
# Settings of MeshFlow. All are optional; these are the defaults. Relative paths start at the folder of this file.

# Folders with workflow scripts, and with modules that they import.
# Without `workflows`, ./workflows, ./examples and . are searched; the examples of MeshFlow are always searched last.
# workflows: [./workflows]
libraries: []

node:
  queues: [workflow, dag, task]
  slots: 0                  # number of tasks at the same time; 0: one for each processor core
  name: ''                  # empty: host name and process id
  preload: []               # installed packages that are imported at the start, for all runs: [numpy, pandas]
  templates: 6              # kinds of runs whose imports are kept for later runs; 0: each run imports again
  memory: ''                # 60GB: memory for tasks; empty: nine tenths of what other nodes of the host have left
  gpus: null                # number of devices for tasks; null: all that other nodes of the host have left
  offers: []                # named resources of this host, for the option `needs` of tasks: [detector=1]
  environments: ''          # folder in which declared environments are made; empty: ~/.cache/meshflow/environments
  cleanup_s: 3s             # time for the clean-up code of a task after a cancellation or its timeout

mesh:
  name: default             # nodes on one host find each other by this name
  join: []                  # host:port of nodes on other hosts
  connect: ''               # host:port of the node that clients use, or ssh://host; empty: a node on this host
  bind: ''                  # host or host:port to listen on; empty: loopback only
  advertise: ''             # host name or address at which other nodes reach this node
  key_file: ''              # empty: the key of this host's mesh, created at the first start
  preset: ''                # local, lan or wan: how soon a silent node is declared dead; empty: depends on `bind`
  timeout: 5s               # how long a client waits for a node to answer

store:
  url: ''                   # mongodb://user@host/database; empty: the embedded store
  password_file: ''         # file with the password of that user

redis:                      # for Redis clients
  port: 0                   # TCP port; 0: none
  bind: ''                  # address to listen on; empty: loopback. Others need a password
  password_file: ''         # file with the password for clients
  copies: 1                 # number of copies on other nodes
  max_memory_bytes: 0       # memory for keys and values; 0: no limit
  policy: noeviction        # which keys are removed at this limit; Redis's names
  save_s: 60                # seconds between two saves to the store; 0: keys are lost when all nodes stop

retention:                  # removes runs permanently; by default all are kept. See also: meshflow gc
  runs: ''                  # 30d: runs that ended longer ago are removed (s, m, h, d, w)
  output: ''                # 7d: the output of tasks is removed earlier than the runs
  keep: 0                   # number of newest runs of each workflow that are always kept

history:                    # what `meshflow run` keeps; the oldest goes first, and never a submitted run
  runs: 200                 # 0: no limit
  size: 5GB                 # of these runs, and of the results that they have cached

notify:                     # who is told about runs and the mesh; by default nobody
  when: [failed, trouble]   # failed, completed, stopped, aborted, cancelled, ended (all of these), waiting, trouble
  longer_than: ''           # 10m: with `waiting`, how long a run may wait
  command: ''               # for the shell; it gets the notice as JSON on its standard input
  webhook: ''               # address to which the notice is posted as JSON
  email: []                 # mail addresses
  smtp: localhost           # mail server: host[:port], smtps://user@host or smtp+starttls://user@host
  password_file: ''         # file with the password of that user
  sender: ''                # empty: the user of smtp, or meshflow@ and the name of the host

web:                        # the dashboard; by default only for this computer
  bind: ''                  # address to listen on; empty: the first of `hosts`, or loopback
  hosts: []                 # names by which browsers reach it; they need a certificate
  url: ''                   # its address behind a proxy: https://lab.example.org/meshflow/
  token_file: ''            # keeps the token for restarts; it is made if it is missing
  certificate: ''           # files for TLS, in PEM
  private_key: ''

batch:                      # for pools of batch jobs: meshflow up --slurm, or --batch
  submit: ''                # the three commands of a batch system other than Slurm
  list: ''
  cancel: ''
  wait_s: 30s               # how long tasks wait before they get a job
  submit_s: 10s             # pause between two jobs
  poll_s: 60s               # pause between two lists of the jobs
  timeout: 60s              # time for each command
  max_pending: 4            # jobs of a pool that may wait in the batch system

limits:
  max_message_bytes: 64MiB        # the same on all nodes and clients
  max_queued_messages: 10000      # messages that wait for one peer
  max_connections: 4096           # connections to a node at the same time
  max_value_bytes: 0              # largest result of a task, pickled; 0: no limit
  max_shelf_bytes: 0              # memory for large results on a node; 0: a quarter of the memory
  max_output_bytes: 10MiB         # output that is kept of one attempt
  max_waiting_callers: 1000       # tasks that keep their processes while they wait for their calls

cli:
  time_format: '%d/%m/%Y %H:%M:%S'

extensions: {}
logging: {}                 # format of logging.config.dictConfig; empty: level INFO on the terminal
"""
