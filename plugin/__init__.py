"""The API for the `operations/` folder of a service. The `orrery` command uses it too; neither imports the other.

The command finds these optional modules of `services/NAME/operations/` through `cluster.deployment.catalog`:

    module            defines             see
    command.py        a subcommand        plugin.arguments, plugin.errors, plugin.service_api, plugin.connection
    environment.py    derived_variables   plugin.local.environment
    layout.py         layout_settings     orrery.supervision.layout
    alternatives.py   ALTERNATIVES        plugin.alternatives
    images.py         IMAGES              plugin.images.support
    installation.py   check_installation  orrery up, orrery doctor
    settings.py       check_files         orrery.configuration.settings
    views.py          VIEWS               plugin.views
    pages.py          PAGES               plugin.pages
    panels.py         dashboard panels    plugin.panels
    traffic.py        TRAFFIC             plugin.chaos.traffic, plugin.chaos.registers
    backup.py         BACKUP              plugin.backup.service
    restore.py        keys to delete      plugin.backup.system_keys
    restore_check.py  RESTORE_CHECK       plugin.chaos.restore_check
    resources.py      validate, connect   plugin.resources
    template.py       save_template       orrery.snapshots.checkpoints
    restart.py        leader-only data    orrery.maintenance.rolling
    state.py          read_state          plugin.state
    grants.py         GRANT_RULES         plugin.grants
    user_import.py    import_users        plugin.user_import

The packages export nothing, so that a command loads only the modules that it uses.
"""
