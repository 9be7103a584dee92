"""The app has no models, but Django sends the signals of ``migrate`` only to an app that has this module."""
