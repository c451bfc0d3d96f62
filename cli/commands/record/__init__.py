"""``caretrace record``: clinical records.

``record`` has the command group. ``add`` stores files as they are, and ``record_import`` ingests those that
``bundle_reader`` parses, after ``file_patient`` has sent their patient.
``get`` reads one record, and ``export`` many; ``selection`` finds them by their patient.
``review`` finds misclassified records, and ``erasure`` erases or retains them. ``options`` has shared options, and
``study_view`` the de-identified reads of studies.
``conversion`` waits for the conversion of imported files, and ``dicom_folder`` packs a DICOM study.
``encodings`` applies ``--encoding`` to a file.
"""
